package apiserver

import (
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/lostfound"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/store/block"
)

// fateLimit bounds the question what the volume has now of a file that changes
// were lost of; when it is not answered, no more are asked.
const fateLimit = 2 * time.Second

// lostAPI is the service Lost of the control API.
type lostAPI struct {
	api.UnimplementedLostServer
	cfg Config
}

// NewLost returns the Lost service.
func NewLost(cfg Config) api.LostServer { return &lostAPI{cfg: cfg} }

// mayRead says who may see and drop what is set aside: root, and who owns it.
func (a *lostAPI) mayRead(who socket.Cred, owner uint32) bool {
	if a.cfg.UserMount != nil { // who has local IDs
		u := a.cfg.UserMount.Owner()
		return who.Root() || u != nil && u.Account.UID == who.UID && u.UID == owner
	}
	return who.Root() || who.UID == owner || slices.Contains(who.Also, owner)
}

// localID maps a cluster UID or GID to this machine's.
func (a *lostAPI) localID(k idmap.Kind, id uint32) uint32 {
	if a.cfg.UserMount == nil {
		return a.cfg.Accounts.LocalID(k, id)
	}
	if u := a.cfg.UserMount.Owner(); u != nil {
		return u.Map.ToLocal.Of(k, id)
	}
	return id
}

// committedFiles answers what the volumes hold under lost changes.
type committedFiles interface {
	Fate(context.Context, *lostfound.File) (client.Fate, error)
	Committed(context.Context, *lostfound.File) ([]meta.Extent, bool, error)
	Block(context.Context, ids.Volume, ids.BlockName) ([]byte, error)
}

// noFiles stands for the volumes on a client node that has no session. Its changes can still be restored.
type noFiles struct{}

func (noFiles) Fate(context.Context, *lostfound.File) (client.Fate, error) { return "", nil }

func (noFiles) Committed(context.Context, *lostfound.File) ([]meta.Extent, bool, error) {
	return nil, false, nil
}

func (noFiles) Block(context.Context, ids.Volume, ids.BlockName) ([]byte, error) {
	return nil, errs.IO.Err()
}

// storedFiles reads blocks from the block store, which keeps those of lost changes even if their volume is gone.
type storedFiles struct {
	*client.Tree
	blocks *block.Client
}

func (s storedFiles) Block(ctx context.Context, _ ids.Volume, name ids.BlockName) ([]byte, error) {
	return s.blocks.Get(ctx, name)
}

func (a *lostAPI) files() committedFiles {
	if a.cfg.UserMount == nil {
		return storedFiles{a.cfg.Files, a.cfg.Blocks}
	}
	if s := a.cfg.UserMount.Stack(); s != nil && s.Files.Ready() {
		return s.Files
	}
	return noFiles{}
}

func (a *lostAPI) find(ctx context.Context, id uint64) (lostfound.Rest, error) {
	r, err := a.cfg.Lost.Get(id)
	if err == nil && !a.mayRead(api.Peer(ctx), r.Owner) {
		err = errs.E(errs.Permission, "find lost changes", fmt.Sprint(id), "they belong to files owned by uid %d", a.localID(idmap.User, r.Owner)).WithRemedy("run the command as that user or as root")
	}
	return r, err
}

func (a *lostAPI) List(ctx context.Context, _ *api.ListLostRequest) (*api.ListLostResponse, error) {
	out := &api.ListLostResponse{}
	for _, r := range a.cfg.Lost.List() {
		if a.mayRead(api.Peer(ctx), r.Owner) {
			x := &api.LostRest{Id: r.ID, Time: timestamppb.New(time.Unix(0, r.Time)), Owner: a.localID(idmap.User, r.Owner),
				Files: int64(r.Files), Bytes: r.Bytes, Why: api.Text(r.Why), Part: r.Part, Held: r.Held}
			if r.Discarded() {
				x.Expires = timestamppb.New(time.Unix(0, r.Expires))
			}
			out.Rests = append(out.Rests, x)
		}
	}
	return out, nil
}

func (a *lostAPI) Drop(ctx context.Context, req *api.DropLostRequest) (*api.DropLostResponse, error) {
	if _, err := a.find(ctx, req.Id); err != nil {
		return nil, err
	}
	return &api.DropLostResponse{}, a.cfg.Lost.Drop(req.Id)
}

func (a *lostAPI) Read(req *api.ReadLostRequest, out grpc.ServerStreamingServer[api.ReadLostResponse]) error {
	ctx := out.Context()
	rest, err := a.find(ctx, req.Id)
	if err != nil {
		return err
	}
	ask, files := !rest.Discarded() || !req.Content, a.files()
	send := func(e meta.Extent, data []byte) error {
		return out.Send(&api.ReadLostResponse{Offset: e.Off, Length: uint64(e.Len), Data: data})
	}
	var base *client.LostBase // of the current file
	piece := func(e meta.Extent, changed bool) error {
		switch {
		case req.Content && changed:
			return send(e, e.Data)
		case req.Content:
			return base.Read(ctx, e, send)
		case changed:
			return send(e, nil)
		}
		return nil
	}
	var stored func(ids.Volume, ids.BlockName) ([]byte, error)
	if req.Content {
		stored = func(v ids.Volume, name ids.BlockName) ([]byte, error) { return files.Block(ctx, v, name) }
	}
	return a.cfg.Lost.Read(req.Id, lostfound.Visitor{Piece: piece, Block: stored, File: func(f lostfound.File) error {
		get := func(ctx context.Context, name ids.BlockName) ([]byte, error) {
			return files.Block(ctx, f.Attr.Ino.Volume(), name)
		}
		base = &client.LostBase{File: f, Get: get, Committed: files.Committed}
		at := &f.Attr
		x := &api.LostFile{Path: []byte(f.Path), Inode: uint64(at.Ino), Size: at.Size, Mode: at.Mode, Uid: a.localID(idmap.User, at.Uid), Gid: a.localID(idmap.Group, at.Gid),
			Atime: timestamppb.New(time.Unix(0, at.Atime)), Mtime: timestamppb.New(time.Unix(0, at.Mtime)), Attributes: !f.Content,
			Unfinished: f.Unfinished, Target: f.Target, Xattrs: f.Xattrs, Rdev: at.Rdev}
		for _, path := range f.Links {
			x.Links = append(x.Links, []byte(path))
		}
		elsewhere := at.Ino.Volume().Remote() // its number may have another meaning by now
		if ask && !elsewhere {
			fctx, cancel := context.WithTimeout(ctx, fateLimit)
			fate, err := files.Fate(fctx, &f)
			cancel()
			x.Fate, ask = string(fate), err == nil
			if rest.Discarded() && at.Version == 0 && fate == client.Removed {
				x.Fate = "absent"
			}
		}
		var es []meta.Extent
		if !f.Known && (elsewhere || !a.mayRead(api.Peer(ctx), at.Uid)) { // a transaction may write to a file that it cannot read
			x.Bare = true
		} else if req.Content && f.Content && !f.Known {
			var ok bool
			var err error
			if es, ok, err = files.Committed(ctx, &f); err != nil {
				return errs.Wrap(err, "read the unchanged parts of", f.Path)
			}
			x.Bare = !ok
		}
		if err := out.Send(&api.ReadLostResponse{File: x}); err != nil {
			return err
		}
		for _, e := range es {
			if err := piece(e, false); err != nil {
				return err
			}
		}
		return nil
	}})
}
