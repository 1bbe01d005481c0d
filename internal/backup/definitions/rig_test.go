package definitions

import (
	"context"
	"crypto/sha256"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/fs/idmapfs"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// rig is a cluster of one node: the real state machine, with a table of paths in place of the files and the network.
type rig struct {
	t       testing.TB
	db      *pebble.DB
	machine state.Machine
	index   uint64
	cutAt   uint64 // the command with this index is applied, but neither it nor a later one is answered
	key     pki.Secret

	inodes   map[string]ids.Inode
	names    []string
	network  string // the prefix of usable addresses
	settings map[ids.Volume]catalog.VolumeSettings
}

const hour = queuestate.Hour

var (
	space = multiraft.NewSpace(1)
	root  = principal.Principal{Node: 1, User: "root"}
	now   = time.Unix(0, 500_000*hour)
)

type quiet struct{ pebble.Logger }

func (quiet) Infof(string, ...any) {}

// newRig returns a cluster whose node has these lines in /etc/passwd. Its key and inode numbers follow from the name.
func newRig(t testing.TB, host, passwd string) *rig {
	db := must(pebble.Open("", &pebble.Options{FS: vfs.NewMem(), Logger: quiet{pebble.DefaultLogger}}))
	t.Cleanup(func() { db.Close() })
	base := ids.Inode(host[0]) * 100
	r := &rig{t: t, db: db, key: sha256.Sum256([]byte(host)), network: "192.0.2.", settings: map[ids.Volume]catalog.VolumeSettings{},
		inodes: map[string]ids.Inode{"/": ids.RootInode, "/a/v": base + 1, "/pub": base + 2, "disk.img": base + 3}}
	r.admin(state.Command{Init: &state.Init{ClusterID: [16]byte{1}, Name: host, CACert: []byte("pem"), Hostname: host, Addr: "192.0.2.1:1", Key: state.KeyHash{1}, Now: now.UnixNano()}})
	r.node(state.Command{UpdateMember: &state.UpdateMember{Node: 1, Rules: state.Rules}})
	accounts := idmap.Accounts{idmap.Parse(passwd)}
	r.node(state.Command{PutPeople: &state.PutPeople{Table: wire.MustMarshal(must(idmap.Table{}.Enter(1, accounts, true, false))), Accounts: wire.MustMarshal(accounts)}})
	return r
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func decode[T any](b []byte) (v T) {
	must(0, wire.Unmarshal(b, &v))
	return v
}

func (r *rig) view() state.View { return state.NewView(r.db, space) }

func (r *rig) as(who principal.Principal) func(context.Context, state.Command) (*state.Result, error) {
	return func(_ context.Context, c state.Command) (*state.Result, error) {
		if r.cutAt != 0 && r.index == r.cutAt {
			return nil, errs.NoQuorum.Err()
		}
		r.index++
		c.Client, c.Seq, c.Acked, c.Who, c.Now = 1, r.index, r.index, who, now.UnixNano()
		b := r.db.NewIndexedBatch()
		res := r.machine.ApplyTo(b, space, r.index, wire.MustMarshal(c))
		if must(0, b.Commit(pebble.NoSync)); r.index == r.cutAt {
			return nil, errs.NoQuorum.Err()
		}
		return res, res.Refusal.Error("", "")
	}
}

func (r *rig) admin(c state.Command) *state.Result { return must(r.as(root)(r.t.Context(), c)) }
func (r *rig) node(c state.Command) *state.Result {
	return must(r.as(principal.Of(1))(r.t.Context(), c))
}
func (r *rig) queue(c queuestate.Command) ids.Job { return r.node(state.QueueCommand(c)).FirstJob }
func (r *rig) put(o state.Object)                 { r.admin(state.ObjectCommand(state.ObjectChange{Object: o})) }

func (r *rig) addVolume(name string) ids.Volume {
	id := r.admin(state.Command{AddVolume: &state.AddVolume{Name: name, Dir: ids.RootInode, Entry: name, Voters: []ids.Node{1}}}).Volume.ID
	r.admin(state.Command{UpdateVolume: &state.UpdateVolume{ID: id, Mount: r.inodes["/a/v"]}})
	return id
}

func (r *rig) export(key *pki.Secret) *Document {
	doc := must(Export(Source{View: r.view(), Mount: "/unum", Key: key, Path: func(dir ids.Inode) (string, error) {
		for at, ino := range r.inodes {
			if ino == dir {
				return at, nil
			}
		}
		return "", errs.NotFound.Err()
	}}))
	return must(Decode(must(doc.Encode())))
}

func (r *rig) phase(doc *Document) *Restore {
	return &Restore{Doc: doc, Self: 1, Mount: "/unum", Now: now, Key: r.key, Site: r, View: r.view(), AsCaller: r.as(root), AsNode: r.as(principal.Of(1))}
}

// restore does what the command does, and returns the notes.
func (r *rig) restore(doc *Document) (string, error) {
	first, last := r.phase(doc), r.phase(doc)
	if _, err := first.Begin(r.t.Context()); err != nil {
		return "", err
	}
	if r.names == nil {
		if r.cutAt > r.index {
			r.cutAt += 2 // the commands of addVolume
		}
		r.addVolume("v")
		r.names = []string{"a"}
	}
	err := last.Finish(r.t.Context())
	return strings.Join(append(first.Notes, last.Notes...), "\n"), err
}

func (r *rig) People(context.Context) (*idmapfs.Roll, error) {
	p := must(r.view().People())
	return &idmapfs.Roll{Version: p.Version, Table: decode[idmap.Table](p.Table), Accounts: map[ids.Node]idmap.Accounts{1: decode[idmap.Accounts](p.Accounts[1])}}, nil
}

func (r *rig) Lookup(_ context.Context, at string, _ bool) (meta.Attr, error) {
	if r.inodes[at] == 0 {
		return meta.Attr{}, errs.NotFound.Err()
	}
	return meta.Attr{Ino: r.inodes[at], Mode: syscall.S_IFDIR}, nil
}

func (r *rig) SetVolume(_ context.Context, s catalog.VolumeSettings) (string, error) {
	r.settings[s.ID] = s
	return "", nil
}

func (r *rig) CheckAddress(_ context.Context, address string) error {
	if !strings.HasPrefix(address, r.network) {
		return errs.E(errs.Invalid, "", "", "wrong subnet")
	}
	return nil
}

func (r *rig) ClaimAddress(ctx context.Context, _, a string) error         { return r.CheckAddress(ctx, a) }
func (r *rig) RootNames(context.Context) ([]string, error)                 { return r.names, nil }
func (*rig) CheckUser(uint32, string) error                                { return nil }
func (*rig) CheckPorts(context.Context, string, []servicestate.Port) error { return nil }
func (*rig) LastHealthEvent() (uint64, error)                              { return 0, nil }
