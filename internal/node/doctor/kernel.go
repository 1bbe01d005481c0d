package doctor

import (
	"context"
	"fmt"
	"os"
	"runtime"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/job/driver/process"
	"github.com/unum-os/unum/internal/sys/kernel"
)

// kernelFacts are the results of probing a kernel.
type kernelFacts struct {
	release string
	fuse    fusefs.Features
	fuseErr error // why fuse is unknown
	pidsErr error // why PIDs are not unique in the cluster

	passRights bool
}

func (m *Machine) kernel(context.Context) []Finding {
	k := kernelFacts{release: kernel.Release(), pidsErr: process.CheckPIDs(), passRights: kernel.HasPassRights()}
	k.fuse, k.fuseErr = fusefs.Probe()
	return k.findings(osRelease())
}

// kernelFeature is a row of docs/reference/kernels.md that deserves a finding.
type kernelFeature struct {
	code     string
	severity Severity
	present  bool
	ofFUSE   bool
	since    [2]int // the release that added it; only for the remedy
	ability  string // follows "the kernel can"
	effect   string
}

func (k kernelFacts) features() []kernelFeature {
	return []kernelFeature{
		{"kernel-names", Wanted, k.fuse.ExpiresNames, true, [2]int{6, 5}, "cache file names of /unum for seconds",
			"scans of large trees are slower, other nodes may wait half a second for a directory that this one has just used, and jobs that use another node's files start slowly"},
		{"kernel-append-mappings", Info, k.fuse.MapsDirect, true, [2]int{6, 6}, "map a file that is open for appending",
			"a shared mapping through such a descriptor fails with ENODEV, and appends are slower while the file has readers on this node"},
		{"fuse-passthrough", Info, k.fuse.Passthrough, true, [2]int{6, 9}, "use FUSE passthrough",
			"files in session volumes are read through the daemon, which is slower"},
		{"kernel-mappings", Info, !k.fuse.CopiesPages, true, [2]int{6, 16}, "track the write-back of mapped pages",
			"handing a mapped file to another node is slower"},
		{"kernel-descriptors", Info, k.passRights, false, [2]int{6, 16}, "refuse descriptors on the daemon's sockets",
			"a hostile local user can keep the daemon from stopping, and passing descriptors to another node closes the connection"},
	}
}

func (k kernelFacts) findings(dist distribution) []Finding {
	tooOld := kernel.CheckRelease(k.release)
	out := []Finding{
		findingOf(Finding{Code: "kernel", Severity: Needed, Text: "Linux " + k.release, Effect: "the node does not start"}, tooOld),
		// These hold on every supported kernel. The findings stay because scripts may look for their codes.
		findingOf(Finding{Code: "kernel-mounts", Severity: Info, Text: "the kernel can restrict the mounts of jobs", Effect: "the node does not start"}, tooOld),
		findingOf(Finding{Code: "kernel-timeouts", Severity: Info, Text: "the kernel can keep a job's timeouts across a freeze", Effect: "the node does not start"}, tooOld),
		findingOf(Finding{Code: "kernel-restart", Severity: Info, Text: "/unum stays mounted while the daemon restarts", Effect: "the node does not start"}, tooOld),
	}
	for _, feature := range k.features() {
		f := Finding{Code: feature.code, Severity: feature.severity, OK: feature.present, Text: "the kernel can " + feature.ability,
			Effect: feature.effect, Remedy: feature.remedy(dist)}
		switch {
		case feature.ofFUSE && k.fuseErr != nil:
			f.OK, f.Severity, f.Text = false, Info, "cannot tell whether "+f.Text+": "+errs.Line(k.fuseErr)
			f.Effect, f.Remedy = "if it cannot, "+f.Effect, "fix the findings fuse and namespaces"
			if os.Geteuid() != 0 {
				f.Remedy = "sudo unum doctor"
			}
		case !f.OK:
			f.Text = "the kernel cannot " + feature.ability
		}
		out = append(out, f)
	}
	return append(out, findingOf(Finding{Code: "job-pids", Severity: Wanted, Text: "jobs can get PIDs that are unique in the cluster",
		Effect: "two jobs can have the same PID, and so choose the same name for a temporary file in /unum"}, k.pidsErr))
}

// findingOf returns f as passed, or as failed with the text and remedy of err.
func findingOf(f Finding, err error) Finding {
	if f.OK = err == nil; !f.OK {
		f.Text, f.Remedy, _ = strings.Cut(err.Error(), "\ntry: ")
	}
	return f
}

func (f kernelFeature) remedy(dist distribution) string {
	major, minor := f.since[0], f.since[1]
	remedy := fmt.Sprintf("install Linux %d.%d or newer", major, minor)
	if f.code == "fuse-passthrough" {
		remedy += " with CONFIG_FUSE_PASSTHROUGH=y"
	}
	if backported := major < 6 || major == 6 && minor <= 12; backported && dist["ID"] == "debian" && dist["VERSION_ID"] == "12" {
		remedy += ": add bookworm-backports to apt's sources, then apt-get install -t bookworm-backports linux-image-" + runtime.GOARCH + ", and reboot"
	}
	return remedy
}
