package inspect

import (
	"fmt"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

const (
	// maxRisks bounds the reasons in Risks.Always.
	maxRisks = 8
	// maxRiskText bounds the text of one risk, in bytes.
	maxRiskText = 400
)

// Risks says how a move or a restore may change the result of a job that can move. A user may
// still request one, and gets a warning; nothing automatic takes such a risk.
type Risks struct {
	// Always holds the reasons that apply at every destination.
	Always []string `cbor:"1,keyasint,omitempty"`
	// Device is the device number of the shared file system as the job knows it; 0: unknown.
	Device uint64 `cbor:"2,keyasint,omitempty"`
	// OnOtherDevice is a reason that applies where that number differs: a lock or a writable shared mapping.
	OnOtherDevice string `cbor:"3,keyasint,omitempty"`
	// Copied is a reason why the job may notice that a temporary file has become a copy. Few programs do, so
	// the job only counts as tied to its machine: it still moves rather than being killed.
	Copied string `cbor:"4,keyasint,omitempty"`
}

// Add notes a reason that applies at every destination: a clause such as "pid 7 loses its sandbox".
func (r *Risks) Add(reason string) {
	if reason = clip(reason); len(r.Always) < maxRisks && !slices.Contains(r.Always, reason) {
		r.Always = append(r.Always, reason)
	}
}

// NeedsDevice notes a reason why the job depends on the device number. The first one is kept.
func (r *Risks) NeedsDevice(reason string) {
	if r.OnOtherDevice == "" {
		r.OnOtherDevice = clip(reason)
	}
}

func clip(s string) string { return strings.ToValidUTF8(s[:min(len(s), maxRiskText)], "?") }

// At judges a destination by its device number; 0: the destination did not tell it. It returns the
// warnings for the user, and whether an automatic move is safe all the same.
func (r *Risks) At(device uint64) (warnings []string, safe bool) {
	warnings, safe = slices.Clone(r.Always), len(r.Always) == 0
	if r.Copied != "" {
		warnings = append(warnings, r.Copied)
	}
	if r.Device == 0 || r.Device == device {
		return warnings, safe
	}
	differs := fmt.Sprintf("the shared file system has another device number on the new node (%s instead of %s)", deviceName(device), deviceName(r.Device))
	if r.OnOtherDevice == "" {
		return append(warnings, differs+": programs that compare device numbers, such as tar, find and SQLite, may mistake its files for other ones"), safe
	}
	return append(warnings, r.OnOtherDevice+", and "+differs+": if that file belongs to an SQLite database, the job may lose committed data"), false
}

func deviceName(device uint64) string {
	if device == 0 {
		return "unknown"
	}
	return fmt.Sprintf("%d:%d", unix.Major(device), unix.Minor(device))
}

// DeviceOf returns the device number of a file without asking its file system; 0 if that fails.
func DeviceOf(path string) uint64 {
	st, err := look(path)
	if err != nil {
		return 0
	}
	return device(st)
}

// sharedMappings notes those of a process. One that cannot be written, as of a database that is only searched, loses
// nothing if the device number changes.
func (s *surveyor) sharedMappings(p *process) error {
	s.Risks.Device = s.tree
	maps, err := os.ReadFile(p.path("maps"))
	dev := fmt.Sprintf("%02x:%02x", unix.Major(s.tree), unix.Minor(s.tree))
	for _, m := range parseSharedMappings(string(maps)) {
		switch inTree := s.tree != 0 && m.device == dev; {
		case inTree && m.writable:
			s.Risks.NeedsDevice("it has a shared mapping of " + m.path + " for writing")
		case !inTree && s.keeps(m.path) && m.mayShareMemory():
			s.mappings = append(s.mappings, m)
		}
	}
	return err
}
