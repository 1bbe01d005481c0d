package queueserver

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/leader"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/cluster/state"
)

const (
	// mailEvery is how often the leader looks for notices.
	mailEvery = time.Second
	// firstMailRetry is the pause after a notice's first failure. It doubles up to lastMailRetry.
	firstMailRetry = 5 * time.Second
	lastMailRetry  = time.Hour
	// mailLife is after how long a notice that cannot be sent is given up.
	mailLife = 24 * time.Hour
)

// postman empties the cluster state's outbox during one term of the leader. It removes each notice before it sends the
// next, so a change of leader repeats at most one.
type postman struct {
	log     *slog.Logger
	now     func() int64
	waiting func(from uint64) (_ []queuestate.Notice, lost uint64, _ error)
	send    func(ctx context.Context, n *queuestate.Notice, attempt int) error
	remove  func(ctx context.Context, number uint64) error

	next    uint64 // the lowest number that it has not read
	letters []*letter
	lost    uint64 // the count of lost notices that it has logged
}

// letter is a notice that the postman has read and not removed.
type letter struct {
	queuestate.Notice
	done     bool // only its removal is left
	attempts int
	pauses   backoff.Backoff
	due      int64
	failure  error
}

func (s *Server) newPostman() *postman {
	return &postman{log: s.cfg.Log, now: s.now, send: s.deliver,
		waiting: func(from uint64) ([]queuestate.Notice, uint64, error) {
			v := s.cfg.State.View()
			info, _ := v.Info() // a replica that is still empty has no notices
			notices, err := v.Notices(from, queuestate.MaxNotices)
			return notices, info.Queue.LostNotices, err
		},
		remove: func(ctx context.Context, number uint64) error {
			ctx, cancel := context.WithTimeout(ctx, proposeLimit)
			defer cancel()
			_, err := s.cfg.State.Do(ctx, state.QueueCommand(queuestate.Command{Mailed: number}))
			return err
		}}
}

// deliver has a node send a notice. For a mail, each attempt tries the next one that has a command.
func (s *Server) deliver(ctx context.Context, n *queuestate.Notice, attempt int) error {
	if n.User != nil {
		_, text := summarize(n)
		return s.cfg.Notify(ctx, *n.User, fmt.Sprintf("queue-%d-%d", n.Number, n.Time), text)
	}
	nodes, err := s.cfg.State.View().Capacities()
	if nodes = slices.DeleteFunc(nodes, func(c queuestate.Capacity) bool { return !c.Mail || s.cfg.Down(c.Node) }); len(nodes) == 0 {
		return cmp.Or[error](err, errs.E(errs.Unavailable, "", "", "no node with the setting mail-command is up"))
	}
	ctx, cancel := context.WithTimeout(ctx, mailLimit+proposeLimit)
	defer cancel()
	node := nodes[attempt%len(nodes)].Node
	_, err = s.cfg.RPC.Call(ctx, node, methodMail, n, nil, nil)
	return errs.Wrap(err, "send mail on node", node.String())
}

// round sends what is due. It fails while some notice does, which the leader's health then shows.
func (p *postman) round(ctx context.Context) (_ leader.Pace, failure error) {
	pace := leader.Pace{Wait: mailEvery}
	notices, lost, err := p.waiting(p.next)
	if err != nil {
		return pace, err
	}
	if lost > p.lost {
		p.log.Error("mail about jobs was dropped, because too much waited to be sent", "total", lost, "limit", queuestate.MaxNotices)
		p.lost = lost
	}
	for _, n := range notices {
		p.letters, p.next = append(p.letters, &letter{Notice: n, pauses: backoff.New(firstMailRetry, lastMailRetry)}), n.Number+1
	}
	defer func() { p.letters = slices.DeleteFunc(p.letters, func(l *letter) bool { return l == nil }) }()
	stuck := false // a user's notice has failed, and each further one could keep the mail waiting as long
	for i, l := range p.letters {
		if !l.done && p.now() >= l.due && !(stuck && l.User != nil) {
			p.attempt(ctx, l)
			stuck = stuck || l.User != nil && !l.done
		}
		if !l.done {
			failure = cmp.Or(failure, l.failure, ctx.Err())
		} else if err := p.remove(ctx, l.Number); err != nil {
			return pace, err
		} else {
			p.letters[i] = nil
		}
		if ctx.Err() != nil {
			break
		}
	}
	return pace, failure
}

func (p *postman) attempt(ctx context.Context, l *letter) {
	l.failure = p.send(ctx, &l.Notice, l.attempts)
	l.due = p.now() + int64(l.pauses.Next())
	l.attempts++
	hopeless := errs.Has(l.failure, errs.Invalid) || p.now()-l.Time > int64(mailLife) && ctx.Err() == nil
	if l.done = l.failure == nil || hopeless; l.failure != nil && hopeless {
		p.log.Error("giving up mail about a job", "job", uint64(l.Job), "err", l.failure)
	}
}
