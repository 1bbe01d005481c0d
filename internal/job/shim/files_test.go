package shim

import (
	"testing"

	"github.com/unum-os/unum/internal/job/jobapi"
)

func TestAliasNamesOnlyTheProgramsDescriptors(t *testing.T) {
	for back, allowed := range map[int]bool{0: true, 2: true, linkFD: false, -1: false, jobapi.MaxPipeFD + 1: false} {
		s := &shim{spec: Spec{Program: jobapi.Program{Pipes: []jobapi.Forwarded{{Kind: jobapi.PipeAlias, FD: 9, Back: back}}}}}
		if _, err := s.takeFiles(nil); (err == nil) != allowed {
			t.Errorf("an alias of descriptor %d: %v", back, err)
		}
	}
}
