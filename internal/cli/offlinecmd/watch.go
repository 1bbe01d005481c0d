package offlinecmd

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/sys/signals"
)

// watch runs a command and keeps what it opens.
func (in *invocation) watch(command []string) error {
	in.out = in.errOut // standard output is the command's
	// Orphans must remain descendants of this process to be recorded.
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		return errs.Wrap(err, "watch", command[0])
	}
	// Ctrl-C is a normal way to end the command, so it must not end the recording.
	ctx, received := signals.Take(in.ctx, syscall.SIGQUIT)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	in.ctx = ctx
	stream, err := in.daemon.KeepOpened(ctx)
	if err != nil {
		return err
	}
	if err := stream.Send(&api.OfflineRequest{}); err != nil && err != io.EOF { // after EOF, Recv has the reason
		return err
	}
	if _, err := stream.Recv(); err != nil {
		return err
	}
	code, err := execute(command, received)
	if err != nil {
		in.warn("%s", err.Error())
		in.code = code
		return nil
	}
	go func() {
		select {
		case <-received:
			cancel()
		case <-ctx.Done():
		}
	}()
	results, err := collect[api.KeepOpenedResponse](stream, stream.CloseSend())
	if err == nil {
		err = in.fetchOpened(results)
	}
	if code == 0 {
		return err
	}
	if in.code = code; err != nil {
		in.warn("%s", errs.Line(err))
	}
	return nil
}

// execute runs a command and returns its exit code as a shell would. An error means that it did not start.
func execute(command []string, received <-chan os.Signal) (int, error) {
	cmd := exec.Command(command[0], command[1:]...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	if err := cmd.Start(); errors.Is(err, exec.ErrNotFound) || errors.Is(err, fs.ErrNotExist) {
		return 127, err
	} else if err != nil {
		return 126, err
	}
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	for {
		select {
		case s := <-received:
			if s != syscall.SIGINT && s != syscall.SIGQUIT { // the terminal sends those to the command too
				_ = cmd.Process.Signal(s) // it may have ended
			}
		case err := <-ended:
			if cmd.ProcessState == nil {
				return 126, err
			}
			if status := cmd.ProcessState.Sys().(syscall.WaitStatus); status.Signaled() {
				return 128 + int(status.Signal()), nil
			}
			return cmd.ProcessState.ExitCode(), nil
		}
	}
}

func (in *invocation) fetchOpened(results []*api.KeepOpenedResponse) error {
	added, problems := map[string]bool{}, 0
	for _, r := range results {
		switch {
		case len(r.Path) > 0:
			added[string(r.Path)] = true
		case r.Problem == "":
			in.warn("the command used volume %s, which does not allow offline work; those files are not kept", r.StrictVolume)
		default:
			if problems++; problems <= maxShown {
				in.incomplete("%s", r.Problem)
			}
		}
	}
	if problems > maxShown {
		in.warn("%s could not be kept", count(int64(problems-maxShown), "more path"))
	}
	if len(added) == 0 {
		in.warn("the command opened nothing that can be kept")
		return nil
	}
	return in.fetch(added)
}
