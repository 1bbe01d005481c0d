package frontend

import (
	"runtime"
	"testing"

	"github.com/unum-os/unum/internal/job/jobapi"
)

// TestOtherProcessorHasItsOwnFiles: what is not described is not replaced by the home's.
func TestOtherProcessorHasItsOwnFiles(t *testing.T) {
	other := map[string]string{"amd64": "arm64", "arm64": "amd64"}[runtime.GOARCH]
	for processor, described := range map[string]bool{runtime.GOARCH: true, other: false, "xeon": true} {
		a := &jobapi.Ask{Labels: []jobapi.Label{{Key: "processor", Value: processor}}}
		a.Program.Argv, a.Program.Cwd = [][]byte{[]byte("/bin/sh")}, []byte("/")
		if describe(a); (a.Like != nil) != described {
			t.Errorf("%s: %+v", processor, a.Like)
		}
	}
}
