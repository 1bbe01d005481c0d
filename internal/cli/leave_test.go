package cli

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/node"
)

// TestGaveUp: who gave a leaving up hears where the node stands when the daemon has
// made an end of it, and not what was so before it began; who was too late waits as
// long as he would have.
func TestGaveUp(t *testing.T) {
	type look struct {
		state     state.State
		departing bool
		err       error
	}
	gone := errs.E(errs.Unavailable, "ask", "", "no daemon runs")
	left := errors.New("it has left")
	for name, x := range map[string]struct {
		looks []look // the last again and again
		want  string
		err   error
	}{
		"it stays":                          {[]look{{state.Active, false, nil}}, "this node stays", errs.Interrupted.Err()},
		"not marked yet, and then it stays": {[]look{{state.Active, true, nil}, {state.Leaving, true, nil}, {state.Active, false, nil}}, "this node stays", errs.Interrupted.Err()},
		"not marked yet, and then marked":   {[]look{{state.Active, true, nil}, {state.Leaving, true, nil}}, "is still marked as leaving", errs.Interrupted.Err()},
		"the telling was in vain":           {[]look{{state.Leaving, true, nil}, {state.Leaving, false, nil}}, "is still marked as leaving", errs.Interrupted.Err()},
		"too late":                          {[]look{{state.Active, true, nil}, {0, false, gone}}, "interrupted too late", left},
	} {
		t.Run(name, func(t *testing.T) {
			i, limit := 0, time.Second
			var out bytes.Buffer
			err := gaveUp(context.Background(), &out, limit, func(context.Context) (string, bool, error) {
				l := x.looks[min(i, len(x.looks)-1)]
				i++
				return l.state.String(), l.departing, l.err
			}, func(ctx context.Context) error {
				if _, bounded := ctx.Deadline(); bounded {
					t.Error("the end is waited for no longer than it is looked whether the node stays")
				}
				return left
			})
			if !errors.Is(err, x.err) || !strings.Contains(out.String(), x.want) || i < len(x.looks) {
				t.Errorf("after %d looks: %q, %v", i, out.String(), err)
			}
		})
	}
}

// TestUnitStopsWhenLeft: the systemd unit does not start a node again that has left,
// and takes that for no failure.
func TestUnitStopsWhenLeft(t *testing.T) {
	unit, err := os.ReadFile("../../packaging/unum.service")
	if err != nil {
		t.Fatal(err)
	}
	left := code(context.Background(), errs.Wrap(node.ErrLeft, "make a cluster", "/d"))
	for _, key := range []string{"RestartPreventExitStatus", "SuccessExitStatus"} {
		if want := fmt.Sprintf("\n%s=%d\n", key, left); !strings.Contains(string(unit), want) {
			t.Errorf("the unit does not say %q", want)
		}
	}
}
