package notice

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/objects"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/member/access"
	"github.com/unum-os/unum/message"
)

const (
	// maxPerSender bounds the notices of one sender to one user that are unread. Of a user's, those within rateWindow count too.
	maxPerSender = 50
	// rateWindow keeps a sender from flooding a terminal, where notices are read at once.
	rateWindow = time.Minute
	// maxUnread bounds the unread notices of one user, beyond which only Unum can add its own.
	maxUnread = 1000
	// pageSize bounds the notices of one answer.
	pageSize = 100
	// sendLimit bounds the sending of a notice.
	sendLimit = 15 * time.Second
	// wakePause is the least time between two looks of a waiting request at the cluster state.
	wakePause = 100 * time.Millisecond
	// signals is the number of objects that the users share for waking, well below state.MaxObjects.
	signals = 256
)

// ErrFull is the cause of a refusal that lasts until the recipient has read some notices.
var ErrFull = errors.New("too many notices are unread or recent")

// Config holds the dependencies of a Service.
type Config struct {
	Self  ids.Node
	Log   *slog.Logger
	Mount string
	Clock clock.Clock
	State *stateclient.Client
	Files *inproc.Tree
	// AsRoot returns a context in which package message acts as root, through this daemon.
	AsRoot   func(context.Context) context.Context
	FindUser func(ctx context.Context, name string) (uint32, error)
	// UserName returns the name of a cluster UID, or "".
	UserName func(uint32) string
	Hostname func(ids.Node) string
}

// Service implements api.NoticesServer on a storage node.
type Service struct {
	api.UnimplementedNoticesServer
	cfg Config

	mu      sync.Mutex
	sending map[route]int // notices that the groups may not show yet
}

type route struct {
	sender string
	to     uint32
}

// New creates the Service.
func New(cfg Config) *Service { return &Service{cfg: cfg, sending: map[route]int{}} }

// caller returns the cluster UID of the caller of the control API, who must not be disabled.
func (s *Service) caller(ctx context.Context) (uint32, error) {
	uid := access.LocalUID(api.Peer(ctx))
	_, err := s.cfg.State.View().Rights(principal.Principal{Node: s.cfg.Self, UID: uid})
	return uid, err
}

func (s *Service) name(uid uint32) string { return cmp.Or(s.cfg.UserName(uid), fmt.Sprint(uid)) }

// Send implements api.NoticesServer.
func (s *Service) Send(ctx context.Context, req *api.SendNoticeRequest) (*api.SendNoticeResponse, error) {
	to, err := s.caller(ctx)
	r := record{Sender: s.name(to), Node: s.cfg.Hostname(cmp.Or(api.Peer(ctx).Client, s.cfg.Self)), Text: clean(string(req.Text))}
	if err = cmp.Or(err, check(r.Text)); err == nil && req.Recipient != "" {
		to, err = s.cfg.FindUser(ctx, req.Recipient)
	}
	if err != nil {
		return nil, err
	}
	// A caller that goes away must not leave a notice that nobody has announced.
	return &api.SendNoticeResponse{}, s.send(context.WithoutCancel(ctx), to, r, "")
}

// Post sends a notice from a part of Unum, and shortens the text if it must. Notices with the same key, which must not be
// empty, are delivered once.
func (s *Service) Post(ctx context.Context, part string, to uint32, key, text string) error {
	return s.send(ctx, to, record{Sender: "Unum's " + part, Node: s.cfg.Hostname(s.cfg.Self), Text: shorten(clean(text))}, key)
}

// account returns whose limit a sender uses. UIDs without a name share one, because a user may have thousands.
func account(sender string) string {
	if strings.Trim(sender, "0123456789") == "" {
		return ""
	}
	return sender
}

// send stores and announces a notice. Only those of users have no key.
func (s *Service) send(ctx context.Context, to uint32, r record, key string) error {
	fromUser, way := key == "", route{account(r.Sender), to}
	ctx, cancel := context.WithTimeout(ctx, sendLimit)
	defer cancel()
	if _, err := s.cfg.State.View().Rights(principal.Principal{Node: s.cfg.Self, UID: to}); err != nil {
		return errs.E(errs.Invalid, "", "", "%s", errs.Line(err))
	}
	own, all := s.count(way, 1), 0
	defer s.count(way, -1)
	in, err := s.open(ctx, to, true)
	if err != nil {
		return err
	}
	defer in.Close()
	now := s.cfg.Clock.Wall()
	err = in.each(ctx, min(in.read, in.last-min(in.last, 4*maxPerSender)), func(e *message.Entry, old *record) bool {
		if e.Number > in.read {
			all++
		}
		if account(old.Sender) == way.sender && (e.Number > in.read || fromUser && now.Sub(e.Time).Abs() < rateWindow) {
			own++
		}
		return true
	})
	if err != nil {
		return err
	} else if own > maxPerSender || fromUser && all >= maxUnread {
		return errs.E(errs.Busy, "notify", s.name(to), "%w; the limits are %d from one sender and %d in all", ErrFull, maxPerSender, maxUnread)
	}
	r.Final = own == maxPerSender
	if _, err := in.Send(ctx, message.Message{Data: wire.MustMarshal(r), Key: key}); err != nil && !errs.Has(err, errs.Exists) { // a repeat may name another node
		return err
	}
	err = s.wake(ctx, to)
	if err != nil && (fromUser || errs.Has(err, errs.NoSpace)) { // another attempt would double the notice, or fail too
		s.cfg.Log.Warn("a notice is stored, but appears only with the next notice or login", "uid", to, "err", err)
		return nil
	}
	return err
}

// count adds to the notices that this node is sending on a route, and returns their number.
func (s *Service) count(r route, n int) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.sending[r] += n; s.sending[r] == 0 {
		delete(s.sending, r)
	}
	return s.sending[r]
}

// signal returns the empty object whose changes wake a user's waiting requests. Its Mod is 0 until the first.
// It is of the events' kind, which backups omit.
func (s *Service) signal(uid uint32) state.Object {
	name := fmt.Sprint("notices/", uid%signals)
	o, _ := s.cfg.State.View().Object(state.EventObject, name)
	return state.Object{Kind: state.EventObject, Name: name, Mod: o.Mod}
}

// wake changes a user's signal. Another change after the read barrier serves as well.
func (s *Service) wake(ctx context.Context, uid uint32) error {
	if err := s.cfg.State.Sync(ctx); err != nil {
		return err
	}
	_, err := s.cfg.State.Do(ctx, state.ObjectCommand(state.ObjectChange{Object: s.signal(uid)}))
	if objects.IsConflict(err) {
		return nil
	}
	return err
}

// List implements api.NoticesServer.
func (s *Service) List(ctx context.Context, req *api.ListNoticesRequest) (*api.ListNoticesResponse, error) {
	uid := access.LocalUID(api.Peer(ctx))
	revision := func() uint64 { return s.signal(uid).Mod }
	for after := req.After; ; {
		seen := revision()
		if _, err := s.caller(ctx); err != nil { // the wait may have been long
			return nil, err
		}
		resp, err := s.page(ctx, uid, after, req.Wait)
		if err != nil || len(resp.Notices) > 0 || !req.Wait {
			return resp, err
		}
		after = &resp.Read // the next notice must be returned even if another node shows it first
		for changed := s.cfg.State.Changed(); revision() == seen; changed = s.cfg.State.Changed() {
			select {
			case <-changed:
			case <-ctx.Done():
			}
			if !clock.Sleep(ctx, wakePause) {
				return nil, ctx.Err()
			}
		}
	}
}

// page returns the notices after a number, or the unread ones. With allUnread it begins no later than those, which a
// waiting caller needs after the group was deleted or restored.
func (s *Service) page(ctx context.Context, uid uint32, after *uint64, allUnread bool) (*api.ListNoticesResponse, error) {
	in, err := s.open(ctx, uid, false)
	if errors.Is(err, fs.ErrNotExist) {
		return &api.ListNoticesResponse{}, nil
	} else if err != nil {
		return nil, err
	}
	defer in.Close()
	resp, from := &api.ListNoticesResponse{Read: in.read, Last: in.last}, in.read
	if after != nil && (*after < from || !allUnread) {
		from = *after
	}
	return resp, in.each(ctx, from, func(e *message.Entry, r *record) bool {
		n := &api.Notice{Number: e.Number, Time: timestamppb.New(e.Time), Sender: api.Text(r.Sender), Node: api.Text(r.Node), Text: clean(r.Text)}
		if r.Final {
			n.Text += "\n(This sender had reached the limit for notices, so further ones may have been refused.)"
		}
		resp.Notices = append(resp.Notices, n)
		return len(resp.Notices) < pageSize
	})
}

// MarkRead implements api.NoticesServer.
func (s *Service) MarkRead(ctx context.Context, req *api.MarkNoticesRequest) (*api.MarkNoticesResponse, error) {
	uid, err := s.caller(ctx)
	if err != nil {
		return nil, err
	}
	in, err := s.open(ctx, uid, false)
	if errors.Is(err, fs.ErrNotExist) {
		return &api.MarkNoticesResponse{}, nil
	} else if err != nil {
		return nil, err
	}
	defer in.Close()
	if req.Through > in.read && req.Through <= in.last { // a later number is of a deleted group
		err = in.SetPosition(ctx, reader, req.Through)
	}
	return &api.MarkNoticesResponse{}, err
}
