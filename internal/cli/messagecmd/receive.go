package messagecmd

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"strings"
	"syscall"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/message"
)

// stopGrace is how long serve waits for its command to stop, for the command's output after its exit, and for a
// signal that has reached the command first.
const stopGrace = 2 * time.Second

// output prints messages. Flush returns the first error.
type output struct {
	*bufio.Writer
	terminal bool
}

func newOutput(cmd *cobra.Command) output {
	_, err := unix.IoctlGetTermios(syscall.Stdout, unix.TCGETS)
	return output{bufio.NewWriter(cmd.OutOrStdout()), err == nil}
}

// data prints bytes, but lets no sender control a terminal.
func (o output) data(b []byte) {
	if o.terminal {
		b = bytes.Map(func(r rune) rune {
			if unicode.IsControl(r) && r != '\n' && r != '\t' {
				return '?'
			}
			return r
		}, b)
	}
	o.Write(b)
}

func (o output) line(prefix string, b []byte) {
	o.WriteString(prefix)
	o.data(b)
	o.WriteByte('\n')
}

// onBrokenPipe calls f when standard output is a pipe that has lost its reader. The next write would be too late to
// end an idle pipeline.
func onBrokenPipe(f func()) {
	fds := []unix.PollFd{{Fd: int32(syscall.Stdout)}}
	for err := error(unix.EINTR); err == unix.EINTR; {
		_, err = unix.Poll(fds, -1)
	}
	if fds[0].Revents&unix.POLLERR != 0 {
		f()
	}
}

// drain waits until the reader of standard output, a pipe, has taken all that was printed. No event reports that.
func (o output) drain(ctx context.Context) error {
	if err := o.Flush(); err != nil {
		return err
	}
	for pauses := backoff.New(10*time.Microsecond, 50*time.Millisecond); ; {
		ended := context.Cause(ctx) // first, because the reader may take the rest and then exit
		if unread, err := unix.IoctlGetUint32(syscall.Stdout, unix.TIOCINQ); err != nil || unread == 0 {
			return err
		} else if ended != nil {
			return ended
		}
		unix.Nanosleep(new(unix.NsecToTimespec(int64(pauses.Next()))), nil) // Go's timers take a millisecond
	}
}

// record is an entry or a reply in JSON.
type record struct {
	Kind    string    `json:"kind,omitempty"`
	Number  *uint64   `json:"number,omitempty"`
	Time    time.Time `json:"time,omitzero"`
	UID     uint32    `json:"uid"`
	Member  string    `json:"member,omitempty"`
	Text    *string   `json:"text,omitempty"`
	Base64  []byte    `json:"base64,omitempty"` // in place of a text that is not UTF-8
	Rights  []string  `json:"rights,omitempty"`
	Failure string    `json:"failure,omitempty"`
}

func secrets(m message.Message) (rights []string) {
	for _, r := range m.Rights {
		rights = append(rights, r.Secret())
	}
	return rights
}

func (o output) json(r record, m message.Message) {
	if r.Rights = secrets(m); utf8.Valid(m.Data) {
		r.Text = new(string(m.Data))
	} else {
		r.Base64 = m.Data
	}
	json.NewEncoder(o).Encode(r)
}

var kindNames = map[message.Kind]string{message.Sent: "message", message.Joined: "joined", message.Left: "left"}

func (k kind) receive() *cobra.Command {
	var o message.ReaderOptions
	var count uint64
	var numbers, asJSON bool
	cmd := &cobra.Command{
		Use: "receive PATH", Short: "Print messages, one on each line", Args: cobra.ExactArgs(1),
		Long: k.choose(`Print the retained messages, and then new ones as they come. Messages are numbered from 1. The command
fails if retention has removed a message that it has not printed. With --name it joins the group,
and resumes after the last message that was printed under that name.`,
			"Become the port's receiver, and print its messages. Each leaves the queue once it has been printed.\nTo answer requests, use unum port serve."),
		Example: k.example("% receive @\n% receive @ " + k.choose("--from 5 --count 10\n% receive @ --name indexer", "--count 1 --json")),
		RunE: k.run(func(cmd *cobra.Command, c *message.Channel, _ []string) error {
			ctx, stop := context.WithCancelCause(cmd.Context())
			defer stop(nil)
			out, endless := newOutput(cmd), !cmd.Flags().Changed("count")
			if cmd.Flags().Changed("from") && o.From == 0 {
				return errors.New("messages are numbered from 1")
			}
			r, err := c.NewReader(ctx, o)
			if err != nil {
				return err
			}
			defer r.Close()
			go onBrokenPipe(func() { stop(exitBrokenPipe) }) // only now, or a cancelled join could keep the name
			// A pipe gets one message at a time, so that its reader cannot exit with acknowledged ones in a buffer.
			info, err := os.Stdout.Stat()
			paced := err == nil && info.Mode()&os.ModeNamedPipe != 0 && (k == port || o.Name != "")
			if paced {
				signal.Ignore(syscall.SIGPIPE) // what was read must still be acknowledged
			}
			var printed, acked uint64
			settle := func() error { // a signal must not come between printing and acknowledging
				if err := out.Flush(); err != nil && !paced || printed == acked {
					return err
				}
				grace, cancel := context.WithCancel(context.WithoutCancel(ctx))
				defer cancel()
				defer context.AfterFunc(ctx, func() { clock.Sleep(grace, stopGrace); cancel() })()
				acked = printed
				return r.Ack(grace, printed)
			}
			fail := func(err error) error {
				if errors.Is(err, syscall.EPIPE) || context.Cause(ctx) == exitBrokenPipe {
					err = exitBrokenPipe
				}
				return cmp.Or(err, settle())
			}
			for endless || count > 0 {
				e, err := r.Receive(ctx)
				if err != nil {
					return fail(err)
				}
				switch rights := len(e.Rights) > 0; {
				case asJSON:
					out.json(record{Kind: kindNames[e.Kind], Number: &e.Number, Time: e.Time, UID: e.UID, Member: e.Member}, e.Message)
				case e.Kind != message.Sent:
					out.line("* ", []byte(printable.String(e.Member)+" "+kindNames[e.Kind]))
				case rights && k == port:
					return errors.Join(settle(), fmt.Errorf("message %d carries rights, which only --json shows; it stays in the port", e.Number))
				case rights:
					fmt.Fprintf(cmd.ErrOrStderr(), "unum: warning: message %d carries rights, which only --json shows\n", e.Number)
					fallthrough
				default:
					prefix := ""
					if numbers {
						prefix = fmt.Sprintf("%d\t", e.Number)
					}
					out.line(prefix, e.Data)
				}
				if paced {
					err = out.drain(ctx)
				}
				if err == nil && e.WantsReply && k == port { // its sender would wait in vain
					if err = out.Flush(); err == nil {
						err = r.Reply(ctx, e, message.Message{}, errors.New("it prints messages and does not answer them"))
					}
				}
				if err == nil && e.Kind == message.Sent {
					printed, count = e.Number, count-1
				}
				if err == nil && r.Buffered() == 0 {
					err = settle()
				}
				if err != nil {
					return fail(err)
				}
			}
			return settle()
		}),
	}
	f := cmd.Flags()
	f.Uint64Var(&count, "count", 0, "exit after `N` messages")
	f.BoolVar(&numbers, "numbers", false, "print each message's number and a tab before it")
	f.BoolVar(&asJSON, "json", false, "print each message as a line of JSON, with its sender and rights")
	if k == group {
		f.Uint64Var(&o.From, "from", 0, "begin with message `N`")
		f.BoolVar(&o.New, "new", false, "begin after the newest message")
		f.StringVar(&o.Name, "name", "", "join under this name, and resume where it stopped")
		f.BoolVar(&o.Members, "members", false, "also print when members join and leave")
	}
	return cmd
}

// capped keeps one byte more than a reply may have, so that the package refuses it.
type capped []byte

func (c *capped) Write(p []byte) (int, error) {
	*c = append(*c, p[:min(len(p), message.MaxSize+1-len(*c))]...)
	return len(p), nil
}

func (k kind) serve() *cobra.Command {
	o := message.ReaderOptions{Answers: true, New: k == group}
	cmd := &cobra.Command{
		Use: "serve PATH -- COMMAND [ARG...]", Short: "Run a command for each message, and reply with its output", Args: cobra.MinimumNArgs(2),
		Long: k.choose("Join the group, and run COMMAND for each new message", "Become the port's receiver, and run COMMAND for each message") + `, one at a time. It gets the
message on standard input, and $UNUM_MESSAGE_NUMBER, $UNUM_MESSAGE_UID and $UNUM_MESSAGE_RIGHTS.
Its standard output is the reply, if the sender wants one. If it fails, such a sender is told, and
the next message follows.`,
		Example: k.example(k.choose("% serve @ -- uptime", "% serve @ -- tr a-z A-Z")),
		RunE: k.run(func(cmd *cobra.Command, c *message.Channel, args []string) error {
			program, err := exec.LookPath(args[0])
			if err != nil {
				return err
			}
			text, _ := readStart(program)
			if line, _, _ := strings.Cut(text, "\n"); strings.HasPrefix(line, "#!") && strings.HasSuffix(line, "\r") {
				return errs.E(errs.Invalid, "", "", "%s has Windows line endings (CRLF), so it cannot run", program).WithRemedy(`sed -i 's/\r$//' %s`, program)
			}
			r, err := c.NewReader(cmd.Context(), o)
			if err != nil {
				return err
			}
			defer r.Close()
			ctx, stop := context.WithCancelCause(cmd.Context())
			defer stop(nil)
			err = r.Serve(ctx, func(ctx context.Context, e message.Entry) (message.Message, error) {
				return handle(ctx, stop, cmd, args, e)
			})
			if ctx.Err() != nil {
				return context.Cause(ctx)
			}
			return err
		}),
	}
	if k == group {
		cmd.Flags().StringVar(&o.Name, "name", "", "join under this name, and resume where it stopped")
	}
	return cmd
}

// handle runs the command for one message. If that cannot start, it stops the server, and the message stays.
func handle(ctx context.Context, stop context.CancelCauseFunc, cmd *cobra.Command, args []string, e message.Entry) (message.Message, error) {
	var reply capped
	child := exec.CommandContext(ctx, args[0], args[1:]...)
	child.Cancel, child.WaitDelay = func() error { return child.Process.Signal(syscall.SIGTERM) }, stopGrace
	child.Env = append(os.Environ(), fmt.Sprint("UNUM_MESSAGE_NUMBER=", e.Number), fmt.Sprint("UNUM_MESSAGE_UID=", e.UID),
		"UNUM_MESSAGE_RIGHTS="+strings.Join(secrets(e.Message), "\n"))
	if child.Stdin, child.Stdout, child.Stderr = bytes.NewReader(e.Data), cmd.OutOrStdout(), cmd.ErrOrStderr(); e.WantsReply {
		child.Stdout = &reply
	}
	if err := child.Start(); err != nil {
		stop(err)
		return message.Message{}, err
	}
	err := child.Wait()
	if errors.Is(err, exec.ErrWaitDelay) { // it has succeeded, and left a process in the background
		err = nil
	}
	if err != nil && !child.ProcessState.Exited() {
		clock.Sleep(ctx, stopGrace)
	}
	if err != nil && ctx.Err() == nil {
		fmt.Fprintf(cmd.ErrOrStderr(), "unum: message %d: %s: %v\n", e.Number, args[0], err)
	}
	return message.Message{Data: reply}, err
}
