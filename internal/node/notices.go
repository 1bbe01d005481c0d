package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/auth/passwd"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/service/notice"
	"github.com/unum-os/unum/internal/sys/ttys"
)

// openNotices builds a storage node's service, after openMessages and openShares.
func (n *Node) openNotices(*cleanup) error {
	n.notices = notice.New(notice.Config{
		Self: n.id, Log: n.part("notices"), Mount: n.cfg.Mount, Clock: n.cfg.Clock, State: n.state, Files: n.fs.direct,
		AsRoot:   func(ctx context.Context) context.Context { return n.messages.As(ctx, socket.Cred{}) },
		FindUser: n.findRecipient, UserName: n.shares.UserName,
		Hostname: func(p ids.Node) string { return cmp.Or(n.catalog.Hostname(p), p.String()) },
	})
	api.RegisterNoticesServer(n.calls, n.notices)
	return nil
}

// newTerminals builds the part that shows notices, on storage and client nodes.
func (n *Node) newTerminals() *notice.Terminals {
	logins := ttys.Registry{Run: "/run", UID: func(name string) (uint32, error) {
		a, err := passwd.ByName(name)
		var uid uint32
		if err == nil {
			_, err = fmt.Sscan(a.Uid, &uid)
		}
		return uid, err
	}}
	return notice.NewTerminals(n.part("notices"), logins, func(uid uint32) (*api.Client, error) {
		return api.Over(func(ctx context.Context) (net.Conn, error) { return n.ctl.Pipe(ctx, socket.Cred{UID: uid}) })
	})
}

// findRecipient returns the cluster UID of a user, whose account may be only on another node.
func (n *Node) findRecipient(ctx context.Context, name string) (uint32, error) {
	c, err := n.shares.FindUser(ctx, name)
	if !errs.Has(err, errs.NotFound) {
		return c.UID, errs.Wrap(err, "find user", name)
	}
	for _, claim := range n.fs.people.Roll().Table[idmap.User] {
		if claim.Name == name && !claim.Also {
			return claim.Number, nil
		}
	}
	return 0, errs.Wrap(err, "find user", fmt.Sprintf("%.64q", name))
}

// notifyOfJob is for the queue, which is built before the service. It gives up a notice to a user who has too many, so
// that those do not fill the outbox for everybody's mail.
func (n *Node) notifyOfJob(ctx context.Context, uid uint32, key, text string) error {
	if err := n.notices.Post(ctx, "queue", uid, key, text); !errors.Is(err, notice.ErrFull) {
		return err
	}
	return errs.E(errs.Invalid, "", "", "user %d has too many unread notices", uid)
}

// notifyOfAlert is for the alerts, which are built before the service too.
func (n *Node) notifyOfAlert(ctx context.Context, uid uint32, key, text string) error {
	return n.notices.Post(ctx, "alerts", uid, key, text)
}
