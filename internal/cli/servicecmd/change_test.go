package servicecmd

import (
	"os"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/job/jobapi"
)

func TestWarnOfVolumes(t *testing.T) {
	for _, volumes := range [][]string{nil, {"/data", "/\x1b[2J"}} {
		root := t.TempDir() + "/image"
		if err := os.WriteFile(root+jobapi.ImageConfigSuffix, wire.MustMarshal(jobapi.ImageConfig{Volumes: volumes}), 0o600); err != nil {
			t.Fatal(err)
		}
		var out strings.Builder
		err := (&invocation{errOut: &out}).warnOfVolumes("db", root)
		if got := out.String(); err != nil || volumes == nil && got != "" || volumes != nil && !strings.Contains(got, "/data") || strings.Contains(got, "\x1b") {
			t.Errorf("volumes %q: %q, %v", volumes, got, err)
		}
	}
}
