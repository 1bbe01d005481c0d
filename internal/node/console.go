package node

import (
	"cmp"
	"context"
	"net"
	"strconv"
	"time"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/gateway/console"
	"github.com/unum-os/unum/internal/gateway/console/history"
	"github.com/unum-os/unum/internal/gateway/sharefs"
	"github.com/unum-os/unum/internal/member/access"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/member/datapolicy"
	"github.com/unum-os/unum/internal/node/apiserver"
)

// consoleParts are the web console of a storage node, and the history that it plots.
type consoleParts struct {
	server  *console.Server
	history *history.Recorder
	login   func(context.Context, socket.Cred) (url string, expires time.Time, err error) // nil on other nodes
}

func (n *Node) openConsole(*cleanup) error {
	n.console.history = history.New(history.Config{
		FS: n.cfg.FS, Path: n.cfg.dir().Join(datadir.FileHistory), Clock: n.cfg.Clock, Log: n.part("history"),
		Loads: func(ctx context.Context) (*api.LoadsResponse, error) {
			return apiserver.NewNode(n.apiConfig()).Loads(ctx, &api.LoadsRequest{})
		},
	})
	n.console.server = console.New(console.Config{
		Addr: n.cfg.ConsoleAddr, TLS: n.tls.Config(),
		Self: n.id, Hostname: func(p ids.Node) string { return cmp.Or(n.catalog.Hostname(p), p.String()) },
		Cluster: n.file.Cluster, Mount: n.cfg.Mount, Build: n.cfg.Build, Program: "/proc/self/exe", Socket: n.cfg.Socket,
		Connect: func(cred socket.Cred) (*api.Client, error) {
			cred.Console = true
			return api.Over(func(ctx context.Context) (net.Conn, error) { return n.ctl.Pipe(ctx, cred) })
		},
		Users: consoleUsers{n}, Files: n.fs.shared.Open(sharefs.Options{Root: sharefs.ID{Inode: ids.RootInode}, Snapshots: true,
			Allows: n.dataPolicy().For(datapolicy.Console)}),
		SignOn: consoleSignOn{n}, History: n.console.history, Clock: n.cfg.Clock, Log: n.part("console"),
	})
	n.console.login = n.console.server.Login
	return nil
}

// consoleUsers implements console.Users.
type consoleUsers struct{ n *Node }

// Account reads only the local replica, so that the console works without a majority.
func (u consoleUsers) Account(cred socket.Cred) (console.Account, error) {
	uid := access.LocalUID(cred)
	if uid != 0 {
		uid = u.n.fs.people.Map().ToTree.Of(idmap.User, uid)
	}
	rights, err := u.n.state.View().Rights(principal.Principal{Node: u.n.id, UID: uid})
	keys, unread := u.n.keys().Version()
	return console.Account{Name: u.Name(uid), Admin: rights.Admin(), Root: uid == 0, Keys: keys}, cmp.Or(err, unread)
}

// Who translates the user's IDs as the control API does.
func (u consoleUsers) Who(ctx context.Context, cred socket.Cred) (inproc.Who, error) {
	c, err := u.n.fs.accounts.Translate(ctx, "", cred)
	return inproc.Who{UID: c.UID, GID: c.GID, Groups: c.Groups, Also: c.Also}, err
}

// Name returns the name that the cluster's table of accounts has.
func (u consoleUsers) Name(uid uint32) string {
	if uid == 0 {
		return "root"
	}
	return cmp.Or(u.n.fs.people.Map().Name(idmap.User, uid), strconv.FormatUint(uint64(uid), 10))
}
