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
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/control/api"
)

// escapeKey is Ctrl-].
const escapeKey = 0x1d

const (
	// quietFor is how long the guest must be silent after the end of input, until the console disconnects.
	quietFor = 2 * time.Second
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
	if err == nil {
		input := make(chan []byte, maxUnsent)
		go readInput(input, terminal, leave)
		go func() {
			for data := range input {
				if stream.Send(&api.VMInput{Data: data}) != nil {
					return
				}
			}
			for heard.Store(true); heard.Swap(false) && clock.Sleep(ctx, quietFor); {
			}
			leave()
		}()
	}
	for ; err == nil; out, err = stream.Recv() {
		if heard.Store(true); out.Node != 0 && terminal {
			cmd.PrintErrf("\r\n[connected to %s on %v; Ctrl-] disconnects]\r\n", name, ids.Node(out.Node))
		}
		if _, err := cmd.OutOrStdout().Write(out.Data); err != nil {
			return err
		}
	}
	if err == io.EOF {
		cmd.PrintErrf("\r\n[%s has stopped]\r\n", name)
	} else if ctx.Err() == nil || cmd.Context().Err() != nil {
		return err
	}
	return nil
}

// readInput reads stdin to its end, or on a terminal up to the escape key.
func readInput(input chan<- []byte, terminal bool, escape func()) {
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
		input <- bytes.Clone(buf[:n])
	}
}
