package messagecmd

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/message"
)

const (
	// askLimit is how long unum group ask waits unless the user chooses.
	askLimit = 10 * time.Second
	// readAhead is the buffer for input in bytes. It holds the longest message and its line ending.
	readAhead = 2 * message.MaxSize
)

// sendFlags are the flags of the subcommands that send.
type sendFlags struct {
	attach  []string
	key     string
	timeout time.Duration
}

func (s *sendFlags) add(cmd *cobra.Command, timeout time.Duration) {
	f := cmd.Flags()
	f.StringArrayVar(&s.attach, "attach", nil, "pass on the right in this `FILE` with the message")
	f.StringVar(&s.key, "key", "", "send the message only once, however often the command is repeated with this key")
	f.Var(units.DurationFlag(&s.timeout, timeout), "timeout", "give up after so long")
}

func (s *sendFlags) limit(ctx context.Context) (context.Context, context.CancelFunc) {
	if s.timeout == 0 {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, s.timeout)
}

// message returns the argument, or else all of standard input, as one message.
func (s *sendFlags) message(cmd *cobra.Command, args []string) (m message.Message, err error) {
	if err := refuseRights(s.attach...); err != nil {
		return m, err
	}
	for _, file := range s.attach {
		text, err := readStart(file)
		if err != nil {
			return m, err
		}
		right, err := message.ParseRight(text)
		if err != nil {
			return m, errs.Wrap(err, "attach", file)
		}
		m.Rights = append(m.Rights, right)
	}
	if m.Key = s.key; len(args) > 0 {
		m.Data = []byte(args[0])
		return m, nil
	}
	m.Data, err = cmdenv.Interruptibly(cmd.Context(), func() ([]byte, error) {
		return io.ReadAll(io.LimitReader(cmd.InOrStdin(), message.MaxSize+1)) // the package refuses the excess
	})
	return m, err
}

func (k kind) send() *cobra.Command {
	var s sendFlags
	var whole bool
	cmd := &cobra.Command{
		Use: "send PATH [MESSAGE]", Short: "Send a message, or one for each line of input", Args: cobra.RangeArgs(1, 2),
		Long: `Send MESSAGE, or each line of standard input without its line ending. A message has at most 128 KiB.
The messages are durable when the command exits with 0. After exit code 122, more may have been sent
than the error says.` + k.choose("", " The command waits while the port is full."),
		Example: k.example("% send @ hello\nseq 1000 | % send @"),
		RunE: k.run(func(cmd *cobra.Command, c *message.Channel, args []string) error {
			if len(args) == 0 && !whole {
				if s.key != "" || len(s.attach) > 0 {
					return errors.New("--key and --attach need a single message: give MESSAGE or --whole")
				}
				ctx, cancel := s.limit(cmd.Context())
				defer cancel()
				err := sendLines(ctx, c, cmd.InOrStdin())
				if err != nil && cmd.Context().Err() != nil && !errors.Is(err, message.ErrUnknown) { // a signal's error is not printed
					fmt.Fprintf(cmd.ErrOrStderr(), "unum: %v\n", err)
				}
				return err
			}
			m, err := s.message(cmd, args)
			if err != nil {
				return err
			}
			ctx, cancel := s.limit(cmd.Context())
			defer cancel()
			_, err = c.Send(ctx, m)
			return err
		}),
	}
	s.add(cmd, 0)
	cmd.Flags().BoolVar(&whole, "whole", false, "send all of standard input as one message, unchanged")
	return cmd
}

// sendLines sends each line as soon as it has come. Those that come during a send form the next batch.
func sendLines(ctx context.Context, c *message.Channel, input io.Reader) error {
	in, sent := bufio.NewReaderSize(input, readAhead), 0
	for {
		batch, ended := cmdenv.Interruptibly(ctx, func() ([]message.Message, error) { return readLines(in) })
		if sent == 0 && len(batch) > 0 {
			batch[0].Data = bytes.TrimPrefix(batch[0].Data, []byte("\uFEFF"))
		}
		numbers, err := c.Send(ctx, batch...)
		switch sent += len(numbers); {
		case err == nil && ended == nil:
			continue
		case err == nil && ended == io.EOF:
			return nil
		case err == nil:
			err = ended
		}
		return fmt.Errorf("lines sent: %d; line %d: %w", sent, sent+1, err)
	}
}

// readLines returns at least one line, and all further complete ones that are buffered.
func readLines(in *bufio.Reader) (batch []message.Message, err error) {
	for {
		line, err := in.ReadSlice('\n')
		data, ended := bytes.CutSuffix(line, []byte("\n"))
		if ended {
			data = bytes.TrimSuffix(data, []byte("\r"))
		}
		if len(data) > message.MaxSize {
			return batch, errs.E(errs.TooLarge, "", "", "a message has more than %d bytes", message.MaxSize)
		}
		if ended || err == io.EOF && len(data) > 0 {
			batch = append(batch, message.Message{Data: bytes.Clone(data)})
		}
		if rest, _ := in.Peek(in.Buffered()); err != nil || bytes.IndexByte(rest, '\n') < 0 {
			return batch, err
		}
	}
}

// ask returns unum group ask or unum port call.
func (k kind) ask() *cobra.Command {
	var s sendFlags
	var asJSON bool
	cmd := &cobra.Command{
		Use: k.choose("ask", "call") + " PATH [MESSAGE]", Short: k.choose("Send a message and collect the members' replies", "Send a request and print its reply"),
		Args: cobra.RangeArgs(1, 2),
		Long: k.choose(`Send MESSAGE, or all of standard input, and wait until each member that runs unum group serve has
replied or left. Each line of a reply is printed after the member's name.`,
			"Send MESSAGE, or all of standard input, and print the receiver's reply. Without a receiver, the\nrequest waits in the port.") + `
The exit code is 1 if a receiver's command failed, and 122 if a reply is missing or the message may
have been sent. After 125 it was not sent.`,
		Example: k.example(k.choose("% ask @ status", "% call @ hello\n% call @ --timeout 30s < request > reply")),
		RunE: k.run(func(cmd *cobra.Command, c *message.Channel, args []string) error {
			m, err := s.message(cmd, args)
			if err != nil {
				return err
			}
			ctx, cancel := s.limit(cmd.Context())
			defer cancel()
			replies, err := c.Ask(ctx, m)
			out := newOutput(cmd)
			var failed error
			for _, r := range replies {
				if r.Failure != "" {
					failed = errors.Join(failed, &message.RemoteError{Text: printable.String(k.choose(r.From+": ", "") + r.Failure)})
				}
				switch {
				case asJSON:
					out.json(record{Member: r.From, UID: r.UID, Failure: r.Failure}, r.Message)
					continue
				case len(r.Rights) > 0:
					fmt.Fprintln(cmd.ErrOrStderr(), "unum: warning: a reply carries rights, which only --json shows")
				}
				if k == port && len(args) == 0 {
					out.data(r.Data)
					continue
				}
				for line := range strings.Lines(string(r.Data)) {
					out.line(k.choose(printable.String(r.From)+": ", ""), []byte(strings.TrimSuffix(line, "\n")))
				}
			}
			if flushed := out.Flush(); flushed != nil {
				return fmt.Errorf("%w: print it: %w", message.ErrNoReply, flushed)
			} else if err != nil {
				return err
			} else if len(replies) == 0 {
				return fmt.Errorf("%w: no member answers", message.ErrNoReply)
			}
			return failed
		}),
	}
	if k == group {
		s.add(cmd, askLimit)
	} else {
		s.add(cmd, 0)
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "print each reply as a line of JSON, with its rights")
	return cmd
}
