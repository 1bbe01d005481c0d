package vmcmd

import (
	"bytes"
	"context"
	"io"
	"os"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/control/api"
)

// escapeKey is Ctrl-].
const escapeKey = 0x1d

const (
	// quietFor is how long the guest must be silent after the end of input, until the console disconnects.
	quietFor = 2 * time.Second
	// deliveryLimit is how long piped input may wait while the guest takes none of it.
	deliveryLimit = 30 * time.Second
	// inputChunk bounds one read of input, in bytes.
	inputChunk = 4 << 10
	// maxUnsent bounds the reads that wait for the guest. The escape key works until they are full.
	maxUnsent = 1024
)

func consoleCommand() *cobra.Command {
	return &cobra.Command{Use: "console NAME", Short: "Connect to a guest's serial console", Args: cobra.ExactArgs(1),
		Long: `Connect to the serial console of your virtual machine, and follow it when it moves. Ctrl-] disconnects. A second
console replaces the first. If the input is a file or a pipe, the command ends when the guest has been silent for
two seconds after the end of input. unum logs JOB shows the earlier output.`,
		Example: "  unum vm console dev", RunE: run(console)}
}

func console(cmd *cobra.Command, vms api.VMsClient, name string) error {
	ctx, leave := context.WithCancel(cmd.Context())
	defer leave()
	stream, err := vms.Console(ctx)
	if err != nil {
		return err
	}
	_ = stream.Send(&api.VMInput{Name: name}) // Recv has the reason for a failure
	out, err := stream.Recv()
	terminal := err == nil && term.IsTerminal(0)
	if terminal {
		saved, err := term.MakeRaw(0)
		if err != nil {
			return err
		}
		defer cmd.PrintErrln()
		defer term.Restore(0, saved)
	}
	var heard atomic.Bool
	var pending backlog
	if err == nil {
		input := make(chan []byte, maxUnsent)
		go readInput(input, &pending, terminal, leave)
		if !terminal {
			go pending.watch(ctx, leave)
		}
		go func() {
			for data := range input {
				if stream.Send(&api.VMInput{Data: data}) != nil {
					return
				}
			}
			for heard.Store(true); (pending.any() || heard.Swap(false)) && clock.Sleep(ctx, quietFor); {
			}
			leave()
		}()
	}
	for first := out; err == nil; out, err = stream.Recv() {
		if heard.Store(true); out.Node != 0 && terminal {
			cmd.PrintErrf("\r\n[connected to %s on %v; Ctrl-] disconnects]\r\n", name, ids.Node(out.Node))
		}
		if _, err := cmd.OutOrStdout().Write(out.Data); err != nil {
			return err
		}
		pending.delivered.Add(int64(out.Delivered))
		if !terminal && (out.Discarded || out != first && out.Node != 0 && pending.any()) {
			return errUndelivered
		}
	}
	if err == io.EOF {
		cmd.PrintErrf("\r\n[%s has stopped]\r\n", name)
	} else if ctx.Err() == nil || cmd.Context().Err() != nil {
		return err
	}
	if !terminal && pending.any() {
		return errUndelivered
	}
	return nil
}

var errUndelivered = errs.E(errs.IO, "", "", "some input may not have reached the guest, which has stopped, moved, lost its node or does not read its console").WithRemedy("unum vm list")

// backlog counts bytes of input.
type backlog struct{ read, delivered atomic.Int64 }

func (b *backlog) any() bool { return b.delivered.Load() < b.read.Load() }

// watch calls stalled when input has waited for deliveryLimit without progress.
func (b *backlog) watch(ctx context.Context, stalled func()) {
	for seen, since := int64(0), time.Now(); clock.Sleep(ctx, quietFor); {
		if now := b.delivered.Load(); now != seen || !b.any() {
			seen, since = now, time.Now()
		} else if time.Since(since) >= deliveryLimit {
			stalled()
		}
	}
}

// readInput reads stdin to its end, or on a terminal up to the escape key.
func readInput(input chan<- []byte, pending *backlog, terminal bool, escape func()) {
	defer close(input)
	buf := make([]byte, inputChunk)
	for {
		n, err := os.Stdin.Read(buf)
		if err != nil {
			return
		}
		if terminal && bytes.IndexByte(buf[:n], escapeKey) >= 0 {
			escape()
			return
		}
		pending.read.Add(int64(n))
		input <- bytes.Clone(buf[:n])
	}
}
