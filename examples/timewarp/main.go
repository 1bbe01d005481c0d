// Command timewarp runs an optimistic parallel simulation on ports, with one worker on each node that it is given.
// Without nodes it runs the same simulation sequentially.
//
//	timewarp [flags] [NODE...]
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"sync"
	"syscall"

	"github.com/unum-os/unum/exec"
	"github.com/unum-os/unum/message"
)

const (
	// maxObjects keeps a worker's result within one message.
	maxObjects = 4096
	// maxTokens keeps the queues, which are sorted slices, fast.
	maxTokens = 10_000
)

func main() {
	var m model
	flag.IntVar(&m.Objects, "objects", 64, "number of objects")
	flag.IntVar(&m.Tokens, "tokens", 32, "number of tokens that hop between them")
	flag.IntVar(&m.End, "end", 2000, "virtual time at which the simulation ends")
	flag.Uint64Var(&m.Seed, "seed", 1, "seed of the model")
	dir := flag.String("dir", ".", "directory in /unum for the ports")
	id := flag.Int("worker", -1, "run as this worker; timewarp sets it for its jobs")
	flag.Parse()
	nodes := flag.Args()

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	var err error
	switch {
	case m.Objects < 1 || m.Objects > maxObjects || m.Tokens < 1 || m.Tokens > maxTokens || m.End < 1 || *id >= len(nodes):
		err = fmt.Errorf("want 1 to %d objects, 1 to %d tokens, a positive end, and a node for each worker", maxObjects, maxTokens)
	case len(nodes) == 0:
		fmt.Println(m.sequential())
	case *id >= 0:
		err = work(ctx, newWorker(m, *id, len(nodes)), *dir)
	default:
		err = parallel(ctx, m, *dir, nodes)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "timewarp:", err)
		os.Exit(1)
	}
}

// parallel creates the ports, runs the workers as jobs, and prints the result.
func parallel(ctx context.Context, m model, parent string, nodes []string) (err error) {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	dir, err := os.MkdirTemp(parent, "timewarp-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	if err := message.CreatePort(ctx, resultPort(dir), message.Options{Capacity: len(nodes)}); err != nil {
		return err
	}
	for id := range nodes {
		if err := message.CreatePort(ctx, workerPort(dir, id), message.Options{MaxBytes: 1 << 20}); err != nil {
			return err
		}
	}

	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	var jobs sync.WaitGroup
	for id, node := range nodes {
		args := []string{fmt.Sprint("-objects=", m.Objects), fmt.Sprint("-tokens=", m.Tokens), fmt.Sprint("-end=", m.End),
			fmt.Sprint("-seed=", m.Seed), fmt.Sprint("-worker=", id), "-dir=" + dir, "--"}
		cmd := exec.CommandContext(ctx, self, append(args, nodes...)...)
		cmd.On, cmd.Name, cmd.Stderr = node, fmt.Sprint("timewarp-", id), os.Stderr
		jobs.Go(func() {
			if err := cmd.Run(); err != nil { // its state is lost, so the others would wait forever
				stop(fmt.Errorf("worker %d: %w", id, err))
			}
		})
	}
	if jobs.Wait(); ctx.Err() != nil {
		return context.Cause(ctx)
	}
	total := result{States: make([]uint64, m.Objects)}
	if err := collect(ctx, dir, len(nodes), &total); err != nil {
		return err
	}
	fmt.Fprintf(os.Stderr, "%d rollbacks, %d anti-messages\n", total.Rollbacks, total.AntiMessages)
	fmt.Println(total)
	return nil
}
