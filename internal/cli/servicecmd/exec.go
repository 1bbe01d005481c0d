package servicecmd

import (
	"cmp"
	"context"
	"io"
	"os"
	"os/signal"
	"slices"
	"strings"
	"sync"
	"unicode/utf8"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"
	"golang.org/x/term"
	"google.golang.org/grpc"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/jobapi"
)

// inputChunk bounds one read of a command's input, in bytes.
const inputChunk = 32 << 10

func execCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "exec [flags] NAME COMMAND [ARG...]", Short: "Run a command in a replica's container", Args: cobra.MinimumNArgs(2),
		Long: `Run a command in the container of a replica, on whichever node that runs. The command has the container's user,
variables and limits. Only the service's owner and root may do this. If the connection ends first, the command
gets SIGINT, SIGHUP and SIGKILL, a second apart.

The exit code is the command's, 126 if it could not start, and 125 if Unum failed.`,
		Example: "  unum service exec -it web sh\n  unum service exec db psql -U postgres < dump.sql", ValidArgsFunction: names}
	start, f := new(api.ExecStart), cmd.Flags()
	f.SetInterspersed(false)
	interactive := f.BoolP("interactive", "i", false, "pass the standard input to the command (default: if it is a file or a pipe)")
	f.BoolVarP(&start.Tty, "tty", "t", false, "give the command a terminal, unless the input or output is redirected")
	f.StringVarP(&start.User, "user", "u", "", "run as `USER[:GROUP]` of the container")
	f.StringVarP(&start.Dir, "workdir", "w", "", "working `DIRECTORY`")
	f.StringArrayVarP(&start.Env, "env", "e", nil, "set an environment variable, as `KEY=VALUE`; repeatable")
	f.Uint64Var(&start.Job, "replica", 0, "the `JOB` of the replica (default: the oldest)")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if err := f.Parse(args[1:]); err != nil { // flags may follow the name too
			return errs.E(errs.Invalid, "", "", "%w", err)
		}
		start.Service, start.Argv = args[0], f.Args()
		if !f.Changed("interactive") { // or else psql < dump.sql would restore nothing, and succeed
			st, err := os.Stdin.Stat()
			*interactive = err == nil && st.Mode()&os.ModeCharDevice == 0
			start.Tty = start.Tty && !*interactive
		}
		return runForCode(cmd, func(in *invocation) (int, error) { return in.exec(in.daemon.Services.Exec, start, *interactive) })
	}
	return cmd
}

// runForCode is run for a subcommand that exits with the code of a command in a container.
func runForCode(cmd *cobra.Command, f func(*invocation) (int, error)) error {
	var code int
	err := run(func(in *invocation, _ []string) (err error) {
		code, err = f(in)
		return err
	})(cmd, nil)
	if err != nil && cmd.Context().Err() == nil {
		cmd.PrintErrln("unum:", err)
		code = jobapi.CodeFailed
	}
	if code != 0 {
		return cmdenv.Exit(code)
	}
	return err
}

// execMethod is Exec or Run of the control API.
type execMethod func(context.Context, ...grpc.CallOption) (api.Services_ExecClient, error)

// exec returns the exit code of a command in a container.
func (in *invocation) exec(method execMethod, start *api.ExecStart, interactive bool) (int, error) {
	if !utf8.ValidString(strings.Join(slices.Concat(start.Argv, start.Entrypoint, start.Env, []string{start.Service, start.Dir, start.User}), " ")) {
		return 0, errs.E(errs.Invalid, "", "", "a container's command and variables must be UTF-8")
	}
	if start.Tty && interactive && !term.IsTerminal(0) {
		return 0, errs.E(errs.Invalid, "", "", "the input is not a terminal, so omit -t")
	}
	start.Tty = start.Tty && term.IsTerminal(1) // a terminal would put carriage returns and error messages into a dump
	if start.Tty && interactive {
		saved, err := term.MakeRaw(0)
		if err != nil {
			return 0, err
		}
		defer term.Restore(0, saved)
	}
	ctx, fail := context.WithCancelCause(in.ctx)
	defer fail(nil)
	stream, err := method(ctx)
	if err != nil {
		return 0, err
	}
	s := &execSession{stream: stream}
	s.begin(ctx, start)
	if interactive {
		go s.copyInput(fail)
	} else {
		s.send(&api.ExecInput{End: true})
	}
	code, err := s.copyOutput(in.out, in.errOut)
	return code, cmp.Or(context.Cause(ctx), err)
}

type execSession struct {
	sending sync.Mutex
	stream  api.Services_ExecClient
}

// send reports whether the stream still takes input. copyOutput learns why not.
func (s *execSession) send(m *api.ExecInput) bool {
	s.sending.Lock()
	defer s.sending.Unlock()
	return s.stream.Send(m) == nil
}

// begin sends the command, and keeps the size of its terminal up to date.
func (s *execSession) begin(ctx context.Context, start *api.ExecStart) {
	if !start.Tty {
		s.send(&api.ExecInput{Start: start})
		return
	}
	resized := make(chan os.Signal, 1)
	signal.Notify(resized, unix.SIGWINCH)
	start.Env = append([]string{"TERM=xterm"}, start.Env...) // an image knows few terminals
	s.send(withWindow(&api.ExecInput{Start: start}))
	go func() {
		defer signal.Stop(resized)
		for {
			select {
			case <-resized:
				s.send(withWindow(new(api.ExecInput)))
			case <-ctx.Done():
				return
			}
		}
	}()
}

func withWindow(m *api.ExecInput) *api.ExecInput {
	for _, fd := range []int{0, 1} {
		if columns, rows, err := term.GetSize(fd); err == nil {
			m.Rows, m.Columns = uint32(rows), uint32(columns)
		}
	}
	return m
}

func (s *execSession) copyInput(fail func(error)) {
	for {
		buf := make([]byte, inputChunk)
		n, err := os.Stdin.Read(buf)
		if err != nil && err != io.EOF {
			fail(err)
			return
		}
		if !s.send(&api.ExecInput{Data: buf[:n], End: err != nil}) || err != nil {
			return
		}
	}
}

func (s *execSession) copyOutput(stdout, stderr io.Writer) (code int, _ error) {
	for {
		out, err := s.stream.Recv()
		switch {
		case err != nil:
		case out.Fd == 0:
			return int(out.Code), nil
		case out.Fd == 1:
			_, err = stdout.Write(out.Data)
		default:
			_, err = stderr.Write(out.Data)
		}
		if err != nil {
			return 0, err
		}
	}
}
