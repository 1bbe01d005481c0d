package messages

import (
	"context"
	"encoding/binary"
	"math"
	"net"
	"path"
	"strings"
	"sync"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/gateway/messages/msglog"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

// maxOrderers bounds the orderers on a node that are kept for one user, and in which a user other than root has requests.
const maxOrderers = 256

// Leaders finds the leaders of volumes.
type Leaders interface {
	// Leader returns the presumed leader, or 0.
	Leader(context.Context, ids.Volume) ids.Node
	// ForgetLeader notes that a node has not answered as the leader.
	ForgetLeader(ids.Volume, ids.Node)
}

// Config is what a Service needs.
type Config struct {
	Self   ids.Node
	Mount  string
	Secret func() pki.Secret // the same on all nodes
	// Shared resolves paths with a user's permissions. The trees lie below it, and Files hides private attributes.
	Shared  *sharefs.Service
	Files   *inproc.Tree
	Direct  *inproc.Tree
	Client  *client.Tree
	Leaders Leaders
	// Dial opens a stream to the Serve of another node.
	Dial func(ctx context.Context, to ids.Node, service string) (net.Conn, error)
	// LocalUID maps a cluster UID to this machine's, for the control API.
	LocalUID func(uint32) uint32
	// Allows may refuse a volume to the caller of the control API. It may be nil.
	Allows func(context.Context, ids.Volume) error
}

// Service is a node's part of all channels.
type Service struct {
	api.UnimplementedMessagesServer
	cfg  Config
	root *sharefs.FS
	wg   sync.WaitGroup // of the orderers

	mu       sync.Mutex
	orderers map[ids.Inode]*orderer    // nil after Run
	idle     map[ids.Node][]idleStream // the oldest first
}

// New returns a Service. Its requests start orderers, which Run ends.
func New(cfg Config) *Service {
	return &Service{cfg: cfg, orderers: map[ids.Inode]*orderer{}, idle: map[ids.Node][]idleStream{},
		root: cfg.Shared.Open(sharefs.Options{Root: sharefs.ID{Inode: ids.RootInode}, Snapshots: true})}
}

// Run waits until ctx ends, and then stops the orderers.
func (s *Service) Run(ctx context.Context) error {
	<-ctx.Done()
	s.mu.Lock()
	for _, o := range s.orderers {
		o.stop()
	}
	s.orderers = nil
	s.mu.Unlock()
	s.wg.Wait()
	return nil
}

// As returns a context in which package message acts as a user, inside the daemon. All UIDs are the cluster's.
func (s *Service) As(ctx context.Context, who socket.Cred) context.Context {
	return api.WithChannelFunc(ctx, func(ctx context.Context, req *api.ChannelRequest) (*api.ChannelResponse, error) {
		return s.do(ctx, who, req)
	})
}

// Do implements the control API.
func (s *Service) Do(ctx context.Context, req *api.ChannelRequest) (*api.ChannelResponse, error) {
	resp, err := s.do(ctx, api.Peer(ctx), req)
	for _, e := range resp.GetEntries() {
		e.Uid = s.cfg.LocalUID(e.Uid)
	}
	for _, m := range resp.GetInfo().GetMembers() {
		m.Uid = s.cfg.LocalUID(m.Uid)
	}
	return resp, err
}

// envelope is what the caller's node has established about a request.
type envelope struct {
	Ino   ids.Inode     `cbor:"1,keyasint"`
	User  meta.User     `cbor:"2,keyasint"`
	Right *msglog.Right `cbor:"3,keyasint,omitempty"`
}

func (s *Service) do(ctx context.Context, who socket.Cred, req *api.ChannelRequest) (*api.ChannelResponse, error) {
	env := envelope{User: meta.User{UID: who.UID, GID: who.GID, Groups: who.Groups, Also: who.Also}}
	uid := binary.BigEndian.AppendUint32(nil, who.UID)
	switch {
	case req.Op == api.ChannelRequest_CREATE:
		return &api.ChannelResponse{}, s.create(ctx, env.User, req)
	case req.Op == api.ChannelRequest_STAT && len(req.Path) > 0:
		// Only this request looks the file up, because that recalls the orderer's lease.
		f, err := s.find(ctx, env.User, string(req.Path))
		if err != nil {
			return nil, err
		} else if !f.IsRegular() {
			return nil, errNotALog
		}
		env.Ino = f.ID.Inode
		resp, err := s.route(ctx, env, req)
		if errs.Has(err, errs.Stale) && s.cfg.Client.SecureVolume(ctx, env.Ino.Volume(), clock.Now()) == nil {
			resp, err = s.route(ctx, env, req) // other nodes cannot find a pending file by its number
		}
		if err == nil {
			resp.Handle = s.tokens().sign(handleToken, env.Ino, uid)
		}
		return resp, err
	}
	if ino, payload, ok := s.tokens().verify(handleToken, req.Handle); ok && string(payload) == string(uid) {
		env.Ino = ino
	} else if ino, payload, ok := s.tokens().verify(rightToken, req.Handle); ok {
		env.Ino, env.Right = ino, &msglog.Right{Kind: api.ChannelRight_Kind(payload[0]), ID: binary.BigEndian.Uint64(payload[1:])}
	} else {
		return nil, errs.E(errs.Unauthorized, "", "", "the right is forged, damaged or from another cluster, or the right or connection predates unum rekey")
	}
	if s.cfg.Allows != nil {
		if err := s.cfg.Allows(ctx, env.Ino.Volume()); err != nil {
			return nil, err
		}
	}
	return s.route(ctx, env, req)
}

var errNotALog = errs.E(errs.Invalid, "", "", "the file is not a group or port")

// find resolves an absolute path as a user.
func (s *Service) find(ctx context.Context, who meta.User, where string) (sharefs.File, error) {
	below, ok := strings.CutPrefix(path.Clean(where)+"/", path.Clean(s.cfg.Mount)+"/")
	if !ok {
		return sharefs.File{}, errs.E(errs.Invalid, "", "", "groups and ports must be in the shared file system, which is mounted at %s", s.cfg.Mount)
	}
	f, err := s.root.As(who).Walk(ctx, strings.TrimSuffix(below, "/"))
	if err == nil && f.ID.Snapshot != 0 {
		err = errs.E(errs.Invalid, "", "", "the path is in a snapshot").WithRemedy("copy the file out of the snapshot")
	}
	return f, err
}

// create publishes a complete log under a new name.
func (s *Service) create(ctx context.Context, who meta.User, req *api.ChannelRequest) error {
	settings, err := msglog.NewSettings(req.Settings)
	if err != nil {
		return err
	}
	parent, name := path.Split(path.Clean(string(req.Path)))
	dir, err := s.find(ctx, who, parent)
	if err != nil {
		return err
	}
	file, err := s.root.As(who).NewUpload(ctx, dir.ID, req.Mode&0o666)
	if err != nil {
		return err
	}
	defer file.Abort()
	if err := file.Write(ctx, msglog.New(settings, clock.Wall().UnixNano())); err != nil {
		return err
	}
	_, err = file.Commit(ctx, name, func(old *sharefs.File) error {
		if old != nil {
			return errs.E(errs.Exists, "", "", "the file exists")
		}
		return nil
	})
	return err
}

// route passes a request to the channel's orderer.
func (s *Service) route(ctx context.Context, env envelope, req *api.ChannelRequest) (*api.ChannelResponse, error) {
	volume := env.Ino.Volume()
	leader := s.cfg.Leaders.Leader(ctx, volume)
	switch leader {
	case 0:
		return nil, errs.E(errs.NotLeader, "", "", "the file's volume has no leader").WithRemedy("unum status")
	case s.cfg.Self:
		return s.order(ctx, env, req)
	}
	resp, err := s.forward(ctx, leader, env, req)
	if errs.Has(err, errs.NotLeader) || errs.Has(err, errs.Unavailable) {
		s.cfg.Leaders.ForgetLeader(volume, leader)
	}
	return resp, err
}

// order has this node's orderer perform a request.
func (s *Service) order(ctx context.Context, env envelope, req *api.ChannelRequest) (*api.ChannelResponse, error) {
	o, err := s.acquire(env)
	if err != nil {
		return nil, err
	}
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if o.callers[env.User.UID]--; o.callers[env.User.UID] == 0 {
			delete(o.callers, env.User.UID)
		}
	}()
	return o.submit(ctx, env, req)
}

var errStopping = errs.E(errs.Unavailable, "", "", "the node that orders the messages is stopping")

// acquire returns a channel's orderer, and counts a caller of it.
func (s *Service) acquire(env envelope) (*orderer, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.orderers == nil {
		return nil, errStopping
	}
	o := s.orderers[env.Ino]
	if o == nil {
		if err := s.admit(env.User.UID); err != nil {
			return nil, err
		}
		ctx, stop := context.WithCancel(vfs.TakingOver(vfs.Abortable(context.Background()), math.MaxInt64)) // it uses only its own log
		o = newOrderer(s, env, stop)
		s.orderers[env.Ino] = o
		s.wg.Go(func() { o.run(ctx) })
	}
	o.callers[env.User.UID]++
	return o, nil
}

// admit allows a user another orderer, if necessary in place of an unused one. The caller holds s.mu.
func (s *Service) admit(uid uint32) error {
	var unused *orderer
	started, inUse := 0, 0
	for _, o := range s.orderers {
		if o.callers[uid] > 0 {
			inUse++
		}
		if o.starter == uid {
			if started++; len(o.callers) == 0 {
				unused = o
			}
		}
	}
	if inUse >= maxOrderers && uid != 0 {
		return errs.E(errs.Busy, "", "", "you are using %d groups and ports of the volumes that %v leads, which is the limit", inUse, s.cfg.Self)
	}
	if started >= maxOrderers && unused != nil {
		unused.stop()
		delete(s.orderers, unused.log.ino)
	}
	return nil
}

// retire stops an orderer unless it has a caller.
func (s *Service) retire(o *orderer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(o.callers) == 0 && s.orderers[o.log.ino] == o {
		o.stop()
		delete(s.orderers, o.log.ino)
	}
}
