package api

import (
	"context"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/unum-os/unum/internal/base/errs"
)

// dialVersion connects to a daemon that has a minor version, and gives every call an empty answer. It lists the methods
// that have reached the daemon.
func dialVersion(t *testing.T, minor int) (_ *Client, reached func() []string) {
	path, calls := filepath.Join(t.TempDir(), "sock"), make(chan string, 16)
	l, err := net.Listen("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	s := grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, ss grpc.ServerStream) error {
		method, _ := grpc.MethodFromServerStream(ss)
		calls <- filepath.Base(method)
		if err := ss.SetHeader(metadata.Pairs(versionKey, fmt.Sprint(Major, ".", minor))); err != nil {
			return err
		}
		return ss.SendMsg(&HealthyResponse{})
	}))
	go s.Serve(l)
	t.Cleanup(s.Stop)
	c, err := Dial(t.Context(), path)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c, func() (methods []string) {
		for len(calls) > 0 {
			methods = append(methods, <-calls)
		}
		return methods
	}
}

func TestOldDaemonIsRefused(t *testing.T) {
	healthy := func(ctx context.Context, c *Client) error {
		_, err := c.Node.Healthy(ctx, &HealthyRequest{})
		return err
	}
	c, reached := dialVersion(t, oldestMinor-1)
	_, streamErr := c.Jobs.List(t.Context(), &ListJobsRequest{})
	for _, err := range []error{streamErr, healthy(t.Context(), c)} {
		if !errs.Has(err, errs.NotSupported) || !strings.Contains(err.Error(), "try: sudo unum down") {
			t.Errorf("got %v", err)
		}
	}
	if err := healthy(AllowOldDaemon(t.Context()), c); err != nil {
		t.Errorf("a call that allows it: %v", err)
	}
	if got := reached(); !slices.Equal(got, []string{"Version", "Version", "Healthy"}) {
		t.Errorf("the old daemon has received %v", got)
	}

	c, reached = dialVersion(t, oldestMinor)
	for range 2 {
		if err := healthy(t.Context(), c); err != nil {
			t.Error(err)
		}
	}
	if got := reached(); !slices.Equal(got, []string{"Version", "Healthy", "Healthy"}) {
		t.Errorf("a daemon of release 0.5 has received %v", got)
	}
}
