package criu

import (
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
)

func TestCompareText(t *testing.T) {
	const here = "pages of 4096 bytes\nfp asimd aes"
	for there, want := range map[string]string{
		here:                                     "",
		"pages of 4096 bytes\nfp asimd":          "",
		"pages of 4096 bytes\nfp asimd sha3 sm4": "lacks something that the job may use (sha3 sm4)",
		"pages of 65536 bytes\nfp":               "in either direction",
		"pages of 4096 bytes, SVE vectors of 32 bytes\nfp": "in either direction",
		"\x19\x43\x56\x54": "cannot be compared",
	} {
		if err := compareText([]byte(here), []byte(there)); (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want %q", there, err, want)
		}
	}
}

// TestWithoutCPUInfo has a CRIU that answers cpuinfo as the one for arm64 does.
func TestWithoutCPUInfo(t *testing.T) {
	tool, path := testenv.CRIU(t, Find), t.TempDir()+"/criu"
	putScript(t, path, `[ "$1" != cpuinfo ] || exit 161; exec `+strings.Join(tool.Argv, " ")+` "$@"`)
	t.Setenv(Env, path)
	var m Machine
	a, err := m.Abilities(t.Context())
	if err != nil || !strings.HasPrefix(a.Class(), "pages of ") {
		t.Fatalf("%q, %v", a.Class(), err)
	}
	fewer, more := a.CPU[:strings.LastIndexByte(string(a.CPU), ' ')], []byte(string(a.CPU)+" future")
	if err := m.Runs(t.Context(), fewer); err != nil {
		t.Error(err)
	}
	if err := m.Runs(t.Context(), more); err == nil || !strings.Contains(err.Error(), "(future)") {
		t.Error(err)
	}
}

func TestRemedyFor(t *testing.T) {
	for release, want := range map[string]string{
		"NAME=x\nID=debian\n":                            "doctor --fix",
		"ID=raspbian\nID_LIKE=debian\n":                  "doctor --fix",
		"ID=ubuntu\nID_LIKE=debian\n":                    "ppa:criu/ppa",
		"ID=linuxmint\nID_LIKE=\"ubuntu debian\"\n":      "ppa:criu/ppa",
		"ID=fedora\n":                                    "dnf install criu",
		"ID=\"rocky\"\nID_LIKE=\"rhel centos fedora\"\n": "dnf install criu",
		"VERSION_ID=debian\n":                            "from your distribution",
	} {
		if got := remedyFor(release); !strings.Contains(got, want) {
			t.Errorf("%q: %s", release, got)
		}
	}
}
