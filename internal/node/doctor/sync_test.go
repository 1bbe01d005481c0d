package doctor

import (
	"os"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
)

func TestSync(t *testing.T) {
	if f := judgeSync(os.ErrNotExist, true); f.OK || f.Severity != Wanted || !strings.Contains(f.Effect, "sync /unum") {
		t.Errorf("without loop devices: %+v", f)
	}
	if f := judgeSync(os.ErrPermission, false); f.Severity != Info {
		t.Errorf("without root: %+v", f)
	}
	testenv.Root(t, "for a loop device")
	if f := machine(t).sync(t.Context()); !f.OK {
		t.Errorf("%+v", f)
	}
}
