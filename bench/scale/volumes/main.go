// Volumes creates many volumes or snapshots through the local daemon's control API, faster than a process for each could.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"sync"
	"sync/atomic"

	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
)

// atOnce is how many creations are in progress. Each waits for an election.
const atOnce = 48

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "volumes:", err)
		os.Exit(1)
	}
}

const usage = `usage: volumes create N      creates the volumes v1 to vN
       volumes snapshot N    takes the snapshots s1 to sN of v1, and writes each one's number to v1/f before it`

func run(args []string) error {
	if len(args) != 2 || args[0] != "create" && args[0] != "snapshot" {
		return errors.New(usage)
	}
	n, err := strconv.ParseInt(args[1], 10, 32)
	if err != nil {
		return err
	}
	c, err := api.Dial(context.Background(), socket.Path())
	if err != nil {
		return err
	}
	defer c.Close()
	if args[0] == "create" {
		return create(c, n)
	}
	for i := int64(1); i <= n && err == nil; i++ {
		if err = os.WriteFile("/unum/v1/f", fmt.Appendln(nil, i), 0o644); err == nil {
			_, err = c.Volumes.Snapshot(context.Background(), &api.SnapshotRequest{Volume: "v1", Name: fmt.Sprint("s", i)})
		}
	}
	return err
}

func create(c *api.Client, n int64) error {
	ctx, fail := context.WithCancelCause(context.Background())
	defer fail(nil)
	var wg sync.WaitGroup
	var last atomic.Int64
	for range atOnce {
		wg.Go(func() {
			for i := last.Add(1); i <= n && ctx.Err() == nil; i = last.Add(1) {
				if _, err := c.Volumes.Create(ctx, &api.CreateVolumeRequest{Name: fmt.Sprint("v", i)}); err != nil {
					fail(err)
				}
			}
		})
	}
	wg.Wait()
	return context.Cause(ctx)
}
