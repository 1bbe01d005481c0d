package each

import (
	"context"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/job/frontend"
	"github.com/unum-os/unum/internal/job/taskrunner"
)

// pauseLimit bounds the wait for workers to say that they have stopped their tasks.
const pauseLimit = time.Second

// pauses stops the tasks and this process at each Ctrl-Z, and continues them with it. The loop cannot: it may wait
// for a reader that is stopped too.
func (s *run) pauses(ctx context.Context) {
	for {
		select {
		case <-s.cfg.Stops:
		case <-ctx.Done():
			return
		}
		var all []*worker
		for key := range s.hired.Range {
			w := key.(*worker)
			all = append(all, w)
			w.say(taskrunner.FrameSignal, taskrunner.Signal{Signal: int(syscall.SIGTSTP)}, nil)
		}
		wait, cancel := context.WithTimeout(ctx, pauseLimit)
		for _, w := range all {
			select {
			case <-w.paused:
			case <-wait.Done():
			}
		}
		cancel()
		frontend.Raise(syscall.SIGTSTP, false)
		select {
		case <-s.cfg.Stops: // the key was pressed twice
		default:
		}
		for _, w := range all {
			w.say(taskrunner.FrameSignal, taskrunner.Signal{Signal: int(syscall.SIGCONT)}, nil)
		}
	}
}
