package criu

import (
	"bytes"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/checkpoint-restore/go-criu/v8/crit/images/cpuinfo"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
)

// CRIU describes and compares processors only on amd64. Elsewhere the description is text: a line with the sizes, which
// must be equal on both nodes, and a line with the kernel's names of the features, of which the new node must have all.

// textPrefix begins such a description. An image of CRIU's begins with a magic number.
const textPrefix = "pages of "

// atMinSigStack is AT_MINSIGSTKSZ, the size of a signal frame, which has all registers.
const atMinSigStack = 51

// describeProcessor returns the text for this machine.
func describeProcessor() ([]byte, error) {
	info, err := os.ReadFile("/proc/cpuinfo")
	if err != nil {
		return nil, err
	}
	sizes := fmt.Sprintf("%s%d bytes", textPrefix, os.Getpagesize())
	auxv, _ := unix.Auxv()
	if i := slices.IndexFunc(auxv, func(a [2]uintptr) bool { return a[0] == atMinSigStack }); i >= 0 {
		sizes += fmt.Sprintf(", signal frames of %d bytes", auxv[i][1])
	}
	if n := ScalableVectors(); n > 0 {
		sizes += fmt.Sprintf(", SVE vectors of %d bytes", n)
	}
	for line := range strings.Lines(string(info)) {
		if key, features, _ := strings.Cut(line, ":"); slices.Contains([]string{"Features", "flags"}, strings.TrimSpace(key)) {
			return []byte(sizes + "\n" + strings.TrimSpace(features)), nil
		}
	}
	return nil, errs.E(errs.NotSupported, "", "", "/proc/cpuinfo does not list the processor's features")
}

// ScalableVectors returns the length in bytes of an arm64 processor's SVE registers, which CRIU does not save; 0 if it has none.
func ScalableVectors() int {
	n, err := unix.PrctlRetInt(unix.PR_SVE_GET_VL, 0, 0, 0, 0)
	if err != nil {
		return 0
	}
	return n & unix.PR_SVE_VL_LEN_MASK
}

func isText(cpu []byte) bool { return bytes.HasPrefix(cpu, []byte(textPrefix)) }

// compareText returns nil if a program that has started on one processor can continue on this one.
func compareText(here, there []byte) error {
	sizes, features, _ := strings.Cut(string(here), "\n")
	wantSizes, wanted, _ := strings.Cut(string(there), "\n")
	has := strings.Fields(features)
	switch missing := slices.DeleteFunc(strings.Fields(wanted), func(f string) bool { return slices.Contains(has, f) }); {
	case !isText(here) || !isText(there):
		return errs.E(errs.NotSupported, "", "", "its processor cannot be compared with the job's: CRIU describes only one of the two")
	case sizes != wantSizes:
		return otherRegisters(fmt.Errorf("%s; the job has %.200s", sizes, wantSizes))
	case len(missing) > 0:
		return lacksFeature(fmt.Errorf("%.200s", strings.Join(missing, " ")))
	}
	return nil
}

func lacksFeature(detail error) error {
	return errs.E(errs.NotSupported, "", "", "its processor is another model, and lacks something that the job may use (%w)", detail)
}

func otherRegisters(detail error) error {
	return errs.E(errs.NotSupported, "", "", "its processor is another model, with registers or pages of a different size: no job can move between the two in either direction (%w)", detail)
}

// Class describes what must be equal on two nodes for a job to move between them.
func (a Abilities) Class() string {
	if isText(a.CPU) {
		sizes, _, _ := strings.Cut(string(a.CPU), "\n")
		return sizes
	}
	e, cpu := &entries{name: cpuImage, rest: a.CPU}, new(cpuinfo.CpuinfoEntry)
	if e.take(headSize); !e.next(cpu) || len(cpu.GetX86Entry()) == 0 {
		return "an unknown register set"
	}
	x := cpu.GetX86Entry()[0]
	return fmt.Sprintf("an XSAVE area of %d bytes (%d at most)", x.GetXsaveSize(), x.GetXsaveSizeMax())
}
