package cli

import (
	"bytes"
	"context"
	"io"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"

	"github.com/unum-os/unum/internal/control/api"
)

// two is a daemon that knows two nodes and two jobs.
type two struct {
	api.UnimplementedNodeServer
	api.UnimplementedJobsServer
}

func (two) Status(context.Context, *api.StatusRequest) (*api.StatusResponse, error) {
	return &api.StatusResponse{Members: []*api.Member{{Id: 1, Hostname: "alpha"}, {Id: 2, Hostname: "n2"}}}, nil
}

func (two) List(_ *api.ListJobsRequest, s grpc.ServerStreamingServer[api.ListJobsResponse]) error {
	return s.Send(&api.ListJobsResponse{Jobs: []*api.Job{{Id: 7, Argv: [][]byte{[]byte("make"), []byte("a b")}}, {Id: 12, Argv: [][]byte{[]byte("sleep")}}}})
}

// TestOffers: the shells get nodes and jobs from the daemon that runs, and nothing without one.
func TestOffers(t *testing.T) {
	sock := filepath.Join(t.TempDir(), "sock")
	t.Setenv("UNUM_SOCKET", sock)
	offered := func(typed string) string {
		r := rootCommand()
		var out bytes.Buffer
		r.SetOut(&out)
		r.SetErr(io.Discard)
		r.SetArgs(append([]string{cobra.ShellCompRequestCmd}, strings.Split(typed, " ")...))
		if err := r.ExecuteContext(t.Context()); err != nil {
			t.Errorf("%s: %v", typed, err)
		}
		words, _, _ := strings.Cut(out.String(), ":")
		return strings.ReplaceAll(strings.TrimSpace(words), "\n", "; ")
	}
	if got := offered("kill "); got != "" {
		t.Errorf("without a daemon: %q", got)
	}
	listenAt(t, sock, func(calls *api.Server) {
		api.RegisterNodeServer(calls, two{})
		api.RegisterJobsServer(calls, two{})
	})
	const nodes, jobs = "n1\talpha; alpha\tn1; n2\tn2", "12\tsleep; 7\tmake \"a b\""
	for typed, want := range map[string]string{
		"kill ": jobs, "kill 7 ": jobs, "logs ": jobs, "logs 7 ": "", "why ": jobs, "ps --forget ": jobs, "ps ": jobs,
		"remove ": nodes, "remove n1 ": "", "each --on ": nodes, "run --not-on ": nodes, "run --on=": nodes, "run make ": "",
	} {
		if got := offered(typed); got != want {
			t.Errorf("%q: %q, want %q", typed, got, want)
		}
	}
}
