package agent

import (
	"context"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/pipes"
	"github.com/unum-os/unum/internal/job/proto"
)

// pipeWait is how long a pipe waits for its caller's connection, at least. A longer patience replaces it.
const pipeWait = time.Minute

// immobilePipes is jobstate.Local.Immobile of a job with forwarded pipes.
const immobilePipes = "it has pipes of its caller besides its standard streams"

// forwardedPipes gives a job the pipes of jobapi.Program.Pipes.
type forwardedPipes struct {
	j    *job
	ends map[int]*pipes.End // by index, for the goroutine that starts the job
}

// waitingPipes has the pipes whose callers have not connected yet. A short job ends before that, with its output in them.
type waitingPipes struct {
	mu   sync.Mutex
	ends map[pipeKey]waitingPipe
}

type pipeKey struct {
	home ids.Node
	proto.PipeHello
}

type waitingPipe struct {
	*pipes.End
	j *job
	f jobapi.Forwarded
}

// create adds the program's ends to spec.
func (fp *forwardedPipes) create(spec *driver.Spec) error {
	fp.ends = map[int]*pipes.End{}
	for i, f := range spec.Program.Pipes {
		if !f.Valid() || i == jobapi.MaxPipes {
			return errs.E(errs.Invalid, "", "", "descriptor %d cannot be forwarded", f.FD)
		} else if f.Kind == jobapi.PipeAlias {
			continue
		}
		end, err := pipes.NewEnd(f.Kind, spec.User.UID, spec.User.GID)
		if err != nil {
			return err
		}
		fp.ends[i], spec.Files = end, append(spec.Files, end.Theirs()...)
	}
	return nil
}

// offer lets the caller of a job that has started connect to its pipes.
func (fp *forwardedPipes) offer(failed bool) {
	j, table := fp.j, &fp.j.m.pipes
	for i, end := range fp.ends {
		if failed {
			end.Close()
			continue
		}
		end.Started()
		key := pipeKey{j.home, proto.PipeHello{Job: j.l.Job, UID: j.l.UID, Index: i}}
		table.put(key, waitingPipe{end, j, j.l.Program.Pipes[i]})
		time.AfterFunc(max(pipeWait, j.lease.term()), func() {
			if p, waits := table.claim(key); waits {
				p.abort("its caller did not connect")
			}
		})
	}
}

func (w *waitingPipes) put(key pipeKey, p waitingPipe) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.ends == nil {
		w.ends = map[pipeKey]waitingPipe{}
	}
	w.ends[key] = p
}

// claim removes a pipe from the table.
func (w *waitingPipes) claim(key pipeKey) (p waitingPipe, waits bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	p, waits = w.ends[key]
	delete(w.ends, key)
	return p, waits
}

// abort closes a pipe that cannot be forwarded. The program must not see that as the end of its input.
func (p waitingPipe) abort(why string) {
	if j := p.j; p.f.Kind != jobapi.PipeTokens && !closed(j.task.Done()) {
		j.kill(j.m.killed(fmt.Sprintf("its descriptor %d cannot be forwarded: %s", p.f.FD, why)))
		select {
		case <-j.task.Done():
		case <-time.After(proto.KillTimeout):
		}
	}
	p.Close()
}

// servePipe carries a forwarded pipe. The home vouches for the user.
func (s peerServer) servePipe(ctx context.Context, from ids.Node, conn net.Conn) {
	defer conn.Close()
	conn.SetReadDeadline(time.Now().Add(proto.HelloTimeout))
	key := pipeKey{home: from}
	if (&proto.Conn{Conn: conn}).Recv(&key.PipeHello) != nil {
		return
	}
	conn.SetReadDeadline(time.Time{})
	p, waits := s.m.pipes.claim(key)
	if !waits {
		return
	}
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	input := conn
	if p.f.Kind == jobapi.PipeIn {
		input = p.j.afterFiles(ctx, conn)
	}
	if err := p.Serve(input, p.j.task.Done()); err != nil {
		p.abort("the connection to its caller broke")
	}
	p.Close()
}
