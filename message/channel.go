package message

import (
	"cmp"
	"context"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
)

// Options are the settings of a new channel.
type Options struct {
	// Mode has the file's permissions; 0 means 0600. No umask applies.
	Mode fs.FileMode
	// MaxBytes is how much of the newest messages is retained; 0 means 64 MiB.
	MaxBytes int64
	// MaxAge is how long messages are retained; 0 means no limit for a group, and an hour for a port. A port always
	// keeps its unacknowledged messages.
	MaxAge time.Duration
	// Capacity is how many unacknowledged messages a port holds; 0 means 1,024.
	Capacity int
}

// CreateGroup creates a group at a path in the shared file system that does not exist yet.
func CreateGroup(ctx context.Context, path string, o Options) error {
	return create(ctx, path, o, false)
}

// CreatePort creates a port at a path in the shared file system that does not exist yet.
func CreatePort(ctx context.Context, path string, o Options) error { return create(ctx, path, o, true) }

func create(ctx context.Context, path string, o Options, port bool) error {
	if o.Capacity < 0 {
		return errs.E(errs.Invalid, "", "", "the capacity must not be negative")
	}
	abs, err := resolve(ctx, path, false)
	if err != nil {
		return err
	}
	l := &link{direct: api.ChannelFuncOf(ctx)}
	defer l.close()
	_, err = l.do(ctx, &api.ChannelRequest{Op: api.ChannelRequest_CREATE, Path: abs, Mode: uint32(cmp.Or(o.Mode.Perm(), 0o600)),
		Settings: &api.ChannelSettings{Port: port, MaxBytes: o.MaxBytes, MaxAgeNanos: int64(o.MaxAge), Capacity: uint32(min(o.Capacity, math.MaxInt32))}})
	return err
}

// resolve returns the absolute path without symbolic links, which may lead through this machine's own directories.
func resolve(ctx context.Context, path string, exists bool) (_ []byte, err error) {
	if api.ChannelFuncOf(ctx) != nil { // the daemon must not use its own mount
		return []byte(path), nil
	}
	if !filepath.IsAbs(path) { // filepath.Abs would cancel a symbolic link against a following ".."
		dir, err := os.Getwd()
		if err != nil {
			return nil, err
		}
		path = dir + "/" + path
	}
	path = "/" + strings.Trim(path, "/")
	name := ""
	if !exists {
		path, name = filepath.Split(path)
	}
	path, err = filepath.EvalSymlinks(path)
	return []byte(filepath.Join(path, name)), err
}

// Channel is an open group or port. It stays with its file when that is renamed. It is safe for concurrent use.
type Channel struct {
	handle []byte
	port   bool
	// Requests that wait have their own connection, so that they cannot block the others.
	quick, waiting *link

	mu      sync.Mutex
	senders []*sender // unused ones
}

// Open opens the group or port at a path.
func Open(ctx context.Context, path string) (*Channel, error) {
	abs, err := resolve(ctx, path, true)
	if err != nil {
		return nil, err
	}
	return open(ctx, &api.ChannelRequest{Path: abs})
}

// OpenRight opens the group or port to which a right belongs.
func OpenRight(ctx context.Context, r Right) (*Channel, error) {
	return open(ctx, &api.ChannelRequest{Handle: r.bytes()})
}

func open(ctx context.Context, req *api.ChannelRequest) (*Channel, error) {
	direct := api.ChannelFuncOf(ctx)
	c := &Channel{handle: req.Handle, quick: &link{direct: direct}, waiting: &link{direct: direct, reached: true}}
	resp, err := c.quick.do(ctx, req)
	if err != nil {
		c.Close()
		return nil, err
	}
	if c.port = resp.Info.GetSettings().GetPort(); len(resp.Handle) > 0 {
		c.handle = resp.Handle
	}
	return c, nil
}

// IsPort reports whether the channel is a port.
func (c *Channel) IsPort() bool { return c.port }

// Close releases the channel's connections. Its readers continue until they are closed too.
func (c *Channel) Close() error {
	c.quick.close()
	c.waiting.close()
	return nil
}

func (c *Channel) do(ctx context.Context, req *api.ChannelRequest) (*api.ChannelResponse, error) {
	if req.Handle = c.handle; req.Wait || req.Op == api.ChannelRequest_AWAIT_SPACE {
		return c.waiting.do(ctx, req)
	}
	return c.quick.do(ctx, req)
}

// Info describes a channel. A caller who may only send gets only the settings.
type Info struct {
	Port      bool              `json:"port"`
	MaxBytes  int64             `json:"max_bytes"`
	MaxAge    time.Duration     `json:"max_age_ns"`
	Capacity  int               `json:"capacity"`
	First     uint64            `json:"first"`  // the oldest retained message; Last+1 if there is none
	Last      uint64            `json:"last"`   // the newest message
	Queued    uint64            `json:"queued"` // a port's unacknowledged messages
	Members   []Member          `json:"members"`
	Positions map[string]uint64 `json:"positions"` // the last message that each named reader has acknowledged
	Rights    []RightInfo       `json:"rights"`
}

// Member is a reader that has joined a channel.
type Member struct {
	Name    string `json:"name"`
	UID     uint32 `json:"uid"`
	Answers bool   `json:"answers"`
}

// Stat describes the channel.
func (c *Channel) Stat(ctx context.Context) (Info, error) {
	resp, err := c.do(ctx, &api.ChannelRequest{})
	if err != nil {
		return Info{}, err
	}
	in, set := resp.Info, resp.Info.GetSettings()
	info := Info{Port: set.GetPort(), MaxBytes: set.GetMaxBytes(), MaxAge: time.Duration(set.GetMaxAgeNanos()), Capacity: int(set.GetCapacity()),
		First: in.GetFirst(), Last: in.GetLast(), Queued: in.GetQueued(), Members: []Member{}, Positions: in.GetPositions(), Rights: []RightInfo{}}
	if info.Positions == nil {
		info.Positions = map[string]uint64{}
	}
	for _, m := range in.GetMembers() {
		info.Members = append(info.Members, Member{m.Name, m.Uid, m.Answers})
	}
	for _, r := range in.GetRights() {
		info.Rights = append(info.Rights, RightInfo{fmt.Sprintf("%016x", r.Id), RightKind(r.Kind), time.Unix(0, r.UnixNanos)})
	}
	return info, nil
}

// SetPosition acknowledges a group's messages up to a number for a named reader, which need not have joined.
func (c *Channel) SetPosition(ctx context.Context, name string, number uint64) error {
	_, err := c.do(ctx, &api.ChannelRequest{Op: api.ChannelRequest_ACK, Name: api.Text(name), Number: number})
	return err
}

// Forget removes the position of a group's named reader that is not connected.
func (c *Channel) Forget(ctx context.Context, name string) error {
	_, err := c.do(ctx, &api.ChannelRequest{Op: api.ChannelRequest_FORGET, Name: api.Text(name)})
	return err
}
