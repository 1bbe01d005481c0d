package home

import (
	"os"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/jobapi"
)

func TestLimitsOfAnotherUsersProcessDoNotCount(t *testing.T) {
	if err := bound(&jobapi.Program{}, socket.Cred{PID: os.Getpid(), UID: 1234}); !errs.Has(err, errs.Permission) {
		t.Errorf("by the limits of another user's process: %v", err)
	}
}
