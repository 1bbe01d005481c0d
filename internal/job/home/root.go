package home

import (
	"context"
	"path/filepath"
	"runtime"
	"strings"
	"sync"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/checkpoint"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/proto"
)

// chooseRoot says in the launch whose files the command is to see.
func (r *run) chooseRoot() error {
	r.keepSpreaderHere()
	a, l, h := r.ask, &r.l, r.h
	home := &jobstate.Root{Node: h.cfg.Self, As: l.As.Home, Tree: l.As.Tree, Processor: runtime.GOARCH}
	if l.Program.IsWasm() { // each node brings its own runtime
		l.Driver, l.Program.Path, home.Processor = jobapi.WasmDriver, []byte("/proc/self/exe"), ""
	}
	within := h.cfg.Here.RootOf(l.Parent, l.UID) // those are the files that its caller sees
	switch {
	case within.FirstNode() != 0 && r.staysWithCaller():
		l.Root = within
	case a.Like != nil && len(a.Like.Files) > jobapi.MaxStamps:
		return errs.E(errs.TooLarge, "", "", "the command needs %d files; the limit is %d", len(a.Like.Files), jobapi.MaxStamps)
	case a.Root == jobapi.RootHere, a.Root == "" && a.Like == nil && (within == nil || a.On != "" || a.Restart && within.Dir == ""):
	case within != nil && (a.Root == "" || a.Root == jobapi.RootHome):
		l.Root = within.WithoutKept()
	case a.Root == "":
		l.Root, l.Like = home, a.Like
	case a.Root == jobapi.RootHome:
		l.Root = home
	case a.Root != filepath.Clean(a.Root) || !strings.HasPrefix(a.Root+"/", jobapi.Tree):
		return errs.E(errs.Invalid, "", "", "the root must be here, home, or a directory in /unum")
	default:
		l.Root = &jobstate.Root{Dir: a.Root, Fixed: a.Fixed}
		if a.Fixed { // see package image
			_, l.Root.Processor, _ = strings.Cut(filepath.Base(a.Root), "-")
		}
		if p := &l.Program; !p.InTree() && !l.Root.Layered() {
			p.Cwd, p.CwdGone = []byte("/"), false
		}
	}
	switch {
	case a.Every > 0 && l.Program.IsWasm():
		return errs.E(errs.NotSupported, "", "", "a WebAssembly job cannot be checkpointed").WithRemedy("--detach --restart")
	case l.Root == nil:
	case l.Root.Layered():
		return checkImage(l)
	case a.Every > 0:
		return errs.E(errs.Invalid, "", "", "--checkpoint-every cannot be combined with --root: a job with checkpoints uses the files of its node, or --image")
	case a.Restart && l.Root.Node != 0:
		return errs.E(errs.Invalid, "", "", "a job with --restart must survive the loss of any machine, but one with --root home ends with its home node").WithRemedy("--root with a directory in /unum, or an archive")
	}
	return nil
}

// staysWithCaller reports whether the command names its caller's node and no root, as a step of srun does. If the caller
// has been moved here automatically, the command would have had the caller's files but for that move.
func (r *run) staysWithCaller() bool {
	if a := r.ask; a.On == "" || a.Root != "" || a.Restart || a.Every > 0 {
		return false
	}
	node, err := r.h.cfg.Resolve(r.ask.On)
	return err == nil && node == r.h.cfg.Self
}

// imagesName is the directory in the tree's root in which each user has one for images. It is meta.ImagesName.
const imagesName = ".roots"

// serveImages answers with the caller's.
func (h *Home) serveImages(ctx context.Context, c *socket.Conn, _ []byte) error {
	path, err := h.ImagesDir(ctx, c.Peer)
	if err != nil {
		return err
	}
	return c.Send([]byte(path))
}

// ImagesDir creates the directory for a user's images, and returns its path.
func (h *Home) ImagesDir(ctx context.Context, peer socket.Cred) (string, error) {
	if h.cfg.Shelf == nil {
		return "", checkpoint.ErrNoStore
	}
	who := proto.Launch{UID: peer.UID, GID: peer.GID}
	if err := h.vouch(ctx, &who); err != nil {
		return "", err
	}
	return h.cfg.Shelf.UserDir(ctx, imagesName, who.UID, who.GID)
}

// RootUsers returns the jobs on other nodes that use the files of a node, and so end without it. It omits the jobs of
// nodes that do not answer, and attached jobs that have used those files from their start, which end with their home anyway.
func (h *Home) RootUsers(ctx context.Context, of ids.Node) []proto.JobInfo {
	if jobs := h.listRootUsers(ctx, of); len(jobs) > 0 {
		return jobs
	}
	return h.listRootUsers(ctx, of) // a job may have moved from a node that answered late to one that answered early
}

func (h *Home) listRootUsers(ctx context.Context, of ids.Node) (jobs []proto.JobInfo) {
	var mu sync.Mutex
	h.askAll(ctx, func(ctx context.Context, n ids.Node) {
		var list proto.ListResp
		if n != of {
			h.cfg.RPC.Call(ctx, n, proto.MethodList, proto.ListReq{}, nil, &list)
		}
		mu.Lock()
		defer mu.Unlock()
		for _, j := range list.Jobs {
			if r := &j.Record; r.Lender() == of && (r.Spec.Detached || r.Home != of || r.Local.Root.Kept != nil) {
				jobs = append(jobs, j)
			}
		}
	})
	return jobs
}
