package doctor

import (
	"strings"
	"testing"
)

func TestDeviceNumber(t *testing.T) {
	if f := judgeDevice("/unum", 0, 1000); !f.OK {
		t.Errorf("%+v", f)
	}
	if fs := (&Machine{}).device(t.Context()); len(fs) > 0 {
		t.Errorf("without a mount: %+v", fs)
	}
	fs := (&Machine{Mount: "/proc"}).device(t.Context())
	if f := find(t, fs, "device-number"); f.OK || !Good(fs) || !strings.Contains(f.Text, "instead of the common 0:1000") || !strings.Contains(f.Effect, "SQLite") {
		t.Errorf("%+v", f)
	}
}
