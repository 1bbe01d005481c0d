package api

import (
	"io"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
)

// A command may pull an image or ask for a password between Dial and its first call.
func TestFirstCallComesLate(t *testing.T) {
	t.Parallel()
	d, path, _ := start(t, 2*readyFor)
	d.fail = errs.Exists.Err
	c, err := Dial(t.Context(), path)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	io.Copy(io.Discard, c.ready) // until the daemon hangs up
	if _, err := c.Node.Healthy(t.Context(), &HealthyRequest{}); !errs.Has(err, errs.Exists) {
		t.Errorf("the call has not reached the daemon: %v", err)
	}
}
