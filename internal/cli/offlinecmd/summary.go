package offlinecmd

import (
	"context"
	"io"

	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
)

// Volume is the state of a volume that allows offline work.
type Volume struct {
	Name      string `json:"name"`
	Path      string `json:"path"`
	State     string `json:"state"`
	Changes   int64  `json:"changes"`
	Bytes     int64  `json:"bytes"`
	Conflicts int64  `json:"conflicts"`
	Problem   string `json:"problem"`
}

// Waiting describes the unsent changes, as in "2 changes (12 KiB)".
func (v Volume) Waiting() string { return count(v.Changes, "change") + " (" + size(v.Bytes) + ")" }

// Summary is the state of all such volumes.
type Summary []Volume

// Summarize asks the daemon on behalf of other subcommands. It returns nil if the daemon does not tell this caller.
func Summarize(ctx context.Context) (s Summary) {
	_ = cmdenv.Connect(ctx, func(c *api.Client) error {
		state, err := volumes(ctx, c.Offline)
		if err == nil {
			s = summarize(state)
		}
		return err
	})
	return s
}

func summarize(state *api.OfflineVolumesResponse) Summary {
	s := Summary{}
	for _, v := range state.GetVolumes() {
		s = append(s, Volume{v.Name, local(string(state.Mount), v.Path), v.State, v.Changes, v.Bytes, v.Conflicts, v.Problem})
	}
	return s
}

// Total adds up the volumes' numbers.
func (s Summary) Total() (sum Volume) {
	for _, v := range s {
		sum.Changes, sum.Bytes, sum.Conflicts = sum.Changes+v.Changes, sum.Bytes+v.Bytes, sum.Conflicts+v.Conflicts
	}
	return sum
}

// Print writes a line for each volume.
func (s Summary) Print(w io.Writer) {
	for _, v := range s {
		waiting := "nothing"
		if v.Changes > 0 {
			waiting = v.Waiting()
		}
		printf(w, "volume %s: %s, %s waiting, %s\n", v.Name, v.State, waiting, count(v.Conflicts, "conflict"))
		if v.Problem != "" {
			printf(w, "  problem: %s\n", v.Problem)
		}
	}
}
