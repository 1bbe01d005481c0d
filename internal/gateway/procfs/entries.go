package procfs

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strconv"
	"sync"
	"syscall"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/router"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/job/home"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/sched/policy"
)

// Jobs is the process table (home.Home).
type Jobs interface {
	PS(ctx context.Context, all bool) home.PSResp
	Job(ctx context.Context, id ids.Job) (proto.JobInfo, error)
	Shown(j *proto.JobInfo) *api.Job
	Kill(ctx context.Context, id ids.Job, signal int, uid uint32) error
	Logs(ctx context.Context, id ids.Job, uid uint32, follow bool, out func(fd int, data []byte) error) error
}

// Config is what New needs.
type Config struct {
	Disks vfs.Tree // of the nodes (package hostfs), from the inode router.Disks on
	Jobs  Jobs
	Sites Sites // may be nil
	// Visitors must be set if Sites is.
	Visitors Visitors
	// Members lists who belongs to the cluster; Volumes all volumes by number, the root volume too.
	// None of these waits.
	Members     func() []state.Member
	Volumes     func() []state.Volume
	VolumeNamed func(string) (state.Volume, bool)
	// Node and Volume say what the control API says of one, Load what it is placed by.
	Node   func(ctx context.Context, m state.Member) *api.Member
	Load   func(id ids.Node) (l policy.Load, ok bool) // not of one that is down
	Volume func(ctx context.Context, v state.Volume) *api.Volume
}

// kind says what a thing is.
type kind uint8

// The kinds. They are in the numbers that the kernel has, so append only.
const (
	top kind = iota
	nodes
	jobs
	volumes
	node // and below it, of the same id:
	nodeStatus
	nodeLoad
	job // likewise
	jobStatus
	jobCmdline
	jobOutput
	jobCtl
	aVolume
	nodeDisk   // of the same id as node; the numbers of this kind are hostfs's
	remoteFile // the numbers of this kind are those from ids.FirstRemote on
	sites
	site // a symbolic link to the caller's userSite; its id is the link
	siteUsers
	siteUser // its id is a UID
	userSite // its id is the link above the UID
	visitors
	visitorPath // its id is the job above the mountPath's index
)

const (
	dir  = syscall.S_IFDIR
	file = syscall.S_IFREG
)

// kinds has the name of each kind in the directory that it is in. Those without one are
// named after their id.
var kinds = [...]struct {
	name string
	in   kind
	mode uint32
}{
	top:        {meta.ProcName, top, dir | 0o555},
	nodes:      {"nodes", top, dir | 0o555},
	jobs:       {"jobs", top, dir | 0o555},
	volumes:    {"volumes", top, dir | 0o555},
	node:       {"", nodes, dir | 0o555},
	nodeStatus: {"status", node, file | 0o444},
	nodeLoad:   {"load", node, file | 0o444},
	job:        {"", jobs, dir | 0o555},
	jobStatus:  {"status", job, file | 0o444},
	jobCmdline: {"cmdline", job, file | 0o444},
	jobOutput:  {"output", job, file | 0o400}, // as its owner and root may ask for it
	jobCtl:     {"ctl", job, file | 0o200},
	aVolume:    {"", volumes, file | 0o444},
	nodeDisk:   {"fs", node, dir},
	remoteFile: {"", userSite, dir},
	sites:      {"sites", top, dir | 0o555},
	site:       {"", sites, syscall.S_IFLNK | 0o777},
	siteUsers:  {".users", sites, dir | 0o555},
	siteUser:   {"", siteUsers, dir | 0o500},
	userSite:   {"", siteUser, dir | 0o500},

	visitors:    {jobapi.VisitorsName, sites, dir | 0o500},
	visitorPath: {"", visitors, dir},
}

// kindShift is where a thing's kind begins in its inode's number; below it is the id.
const kindShift = router.RangeBits

// thing is a directory or file of /unum/@. id is that of the node, job or volume that
// it is of, if it is of one.
type thing struct {
	kind kind
	id   uint64
}

func (x thing) inode() ids.Inode {
	return ids.Synthetic | ids.Inode(x.kind)<<kindShift | ids.Inode(x.id)
}

// thingOf returns what an inode stands for; class Stale if that is nothing here.
func thingOf(ino ids.Inode) (thing, error) {
	rest := uint64(ino &^ ids.Synthetic)
	if k := rest >> kindShift; ino >= ids.Synthetic && k < uint64(len(kinds)) && kind(k) != remoteFile {
		return thing{kind(k), rest & (1<<kindShift - 1)}, nil
	}
	return thing{}, errs.Stale.Err()
}

// owned is what does not change of a job.
type owned struct {
	uid      uint32
	began    int64
	detached bool
}

// maxOwned is how many jobs' owners are remembered: more than unum ps --all shows on
// most days. All are forgotten when there are more.
const maxOwned = 10_000

// Tree is the vfs.Tree of /unum/@.
type Tree struct {
	vfs.ReadOnly
	cfg Config

	mu      sync.Mutex // guards what follows
	owners  map[ids.Job]owned
	handles map[uint64]*open
	handle  uint64 // the last that was given
}

func noted(r *jobstate.Job) owned { return owned{r.Spec.UID, r.Start, r.Spec.Detached} }

// owner returns whose a job is. Class NotFound: there is no such job.
func (f *Tree) owner(ctx context.Context, id ids.Job) (owned, error) {
	f.mu.Lock()
	o, ok := f.owners[id]
	f.mu.Unlock()
	if ok {
		return o, nil
	}
	j, err := f.cfg.Jobs.Job(ctx, id)
	if err != nil {
		return o, err
	}
	o = noted(&j.Record)
	f.remember(map[ids.Job]owned{id: o})
	return o, nil
}

func (f *Tree) remember(more map[ids.Job]owned) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.owners)+len(more) > maxOwned {
		clear(f.owners)
	}
	maps.Copy(f.owners, more)
}

// member returns a node; class NotFound if it belongs to the cluster no more.
func (f *Tree) member(id ids.Node) (state.Member, error) {
	for _, m := range f.cfg.Members() {
		if m.ID == id {
			return m, nil
		}
	}
	return state.Member{}, errs.E(errs.NotFound, "", "", "no node %v", id)
}

func (f *Tree) volume(id ids.Volume) (state.Volume, error) {
	all := f.cfg.Volumes()
	if i, ok := slices.BinarySearchFunc(all, id, func(v state.Volume, id ids.Volume) int { return cmp.Compare(v.ID, id) }); ok {
		return all[i], nil
	}
	return state.Volume{}, errs.E(errs.NotFound, "", "", "no volume %d", id)
}

// has reports whether a thing is there: not all nodes have a load, and only detached jobs
// an output. An error says that what it is of is not.
func (f *Tree) has(ctx context.Context, x thing) (o owned, there bool, err error) {
	there = true
	switch x.kind {
	case node, nodeStatus, nodeLoad, nodeDisk:
		var m state.Member
		m, err = f.member(ids.Node(x.id))
		there = x.kind == node || x.kind == nodeStatus || m.Role == state.RoleStore
	case job, jobStatus, jobCmdline, jobOutput, jobCtl:
		o, err = f.owner(ctx, ids.Job(x.id))
		there = x.kind != jobOutput || o.detached
	case aVolume:
		_, err = f.volume(ids.Volume(x.id))
	case sites:
		there = f.cfg.Sites != nil
	case siteUser, userSite:
		o.uid = uint32(x.id)
	}
	return o, there && err == nil, err
}

func (f *Tree) entry(ctx context.Context, req vfs.Request, x thing) (vfs.Entry, error) {
	if x.kind == visitorPath {
		return f.lookupForVisitor(ctx, req, x, ".")
	}
	o, there, err := f.has(ctx, x)
	if err != nil {
		return vfs.Entry{}, err
	}
	if !there {
		return vfs.Entry{}, errs.NotFound.Err()
	}
	if x.kind == nodeDisk {
		return f.cfg.Disks.GetAttr(ctx, req, x.inode())
	}
	k := kinds[x.kind]
	a := meta.Attr{Ino: x.inode(), Mode: k.mode, Nlink: 1, Uid: o.uid, Atime: o.began, Mtime: o.began, Ctime: o.began, Btime: o.began}
	if k.mode&dir != 0 {
		a.Nlink, a.Parent = 2, f.parent(x)
	}
	if x.kind >= sites {
		until := clock.Now().Add(sitesCached)
		return vfs.Entry{Attr: a, Until: until, Named: until}, nil
	}
	return vfs.Entry{Attr: a}, nil
}

func (f *Tree) parent(x thing) ids.Inode {
	switch in := kinds[x.kind].in; {
	case x.kind == top:
		return ids.RootInode
	case in == siteUser:
		return thing{in, uint64(uint32(x.id))}.inode()
	case in == node || in == job:
		return thing{in, x.id}.inode()
	default:
		return thing{kind: in}.inode()
	}
}

// GetAttr returns attributes: sizes are 0, as in /proc.
func (f *Tree) GetAttr(ctx context.Context, req vfs.Request, ino ids.Inode) (vfs.Entry, error) {
	x, err := thingOf(ino)
	if err != nil {
		return vfs.Entry{}, err
	}
	return f.entry(ctx, req, x)
}

// Lookup resolves one name.
func (f *Tree) Lookup(ctx context.Context, req vfs.Request, parent ids.Inode, name string) (vfs.Entry, error) {
	in, err := thingOf(parent)
	if err != nil {
		return vfs.Entry{}, err
	}
	if in.kind == visitorPath {
		return f.lookupForVisitor(ctx, req, in, name)
	}
	switch name {
	case ".":
		return f.entry(ctx, req, in)
	case "..":
		return f.GetAttr(ctx, req, f.parent(in))
	}
	if in.kind == userSite {
		return f.remoteRoot(ctx, req, in, name)
	}
	x, ok := f.named(in, name)
	if !ok {
		return vfs.Entry{}, errs.NotFound.Err()
	}
	return f.entry(ctx, req, x)
}

// named returns the thing of a name in a directory, if there may be one.
func (f *Tree) named(in thing, name string) (thing, bool) {
	switch in.kind {
	case nodes:
		n, err := ids.ParseNode(name)
		return thing{node, uint64(n)}, err == nil && n.String() == name
	case jobs:
		n, err := strconv.ParseUint(name, 10, kindShift)
		return thing{job, n}, err == nil && n > 0 && strconv.FormatUint(n, 10) == name
	case visitors:
		n, err := strconv.ParseUint(name, 10, kindShift-mountPathBits)
		return thing{visitorPath, n << mountPathBits}, err == nil && strconv.FormatUint(n, 10) == name
	case volumes:
		v, ok := f.cfg.VolumeNamed(name)
		return thing{aVolume, uint64(v.ID)}, ok
	case sites, siteUsers, siteUser:
		return f.namedInSites(in, name)
	}
	for k := top + 1; int(k) < len(kinds); k++ {
		if kinds[k].in == in.kind && kinds[k].name == name {
			return thing{k, in.id}, true
		}
	}
	return thing{}, false
}

// list returns what is in a directory.
func (f *Tree) list(ctx context.Context, in thing) (out []meta.Dirent, err error) {
	add := func(x thing, name string) {
		out = append(out, meta.Dirent{Name: name, Ino: x.inode(), Mode: kinds[x.kind].mode & syscall.S_IFMT})
	}
	switch in.kind {
	case nodes:
		for _, m := range f.cfg.Members() {
			add(thing{node, uint64(m.ID)}, m.ID.String())
		}
	case jobs:
		seen := map[ids.Job]owned{}
		for _, j := range f.cfg.Jobs.PS(ctx, true).Jobs {
			seen[j.Record.ID] = noted(&j.Record)
			add(thing{job, uint64(j.Record.ID)}, strconv.FormatUint(uint64(j.Record.ID), 10))
		}
		f.remember(seen)
	case volumes:
		for _, v := range f.cfg.Volumes() {
			add(thing{aVolume, uint64(v.ID)}, v.Name)
		}
	case sites, siteUsers, siteUser, userSite, visitors:
		if err := f.listInSites(ctx, in, add); err != nil {
			return nil, err
		}
	default:
		for k := top + 1; int(k) < len(kinds); k++ {
			if kinds[k].in != in.kind {
				continue
			}
			x := thing{k, in.id}
			_, there, err := f.has(ctx, x)
			if err != nil {
				return nil, err
			}
			if there {
				add(x, kinds[k].name)
			}
		}
	}
	return out, nil
}
