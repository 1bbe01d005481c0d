package backupapi

import (
	"context"
	"strings"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/events"
	"github.com/unum-os/unum/internal/fs/idmapfs"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/job/ipam"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// site implements definitions.Site.
type site struct{ cfg *Config }

func (s site) People(ctx context.Context) (*idmapfs.Roll, error) {
	if _, err := s.cfg.People.Whole(ctx); err != nil {
		return nil, err
	}
	return s.cfg.People.Fresh(ctx)
}

func (s site) CheckUser(uid uint32, name string) error { return s.cfg.Users.CheckUser(uid, name) }

func (s site) RootNames(ctx context.Context) ([]string, error) {
	return s.cfg.Files.List(ctx, ids.RootInode)
}

func (s site) Lookup(ctx context.Context, at string, direct bool) (meta.Attr, error) {
	if !direct {
		return s.cfg.Files.Walk(ctx, inproc.Who{}, at)
	}
	root, err := s.cfg.Files.Stat(ctx, ids.RootInode)
	if err != nil {
		return root, err
	}
	return s.cfg.Files.Resolve(ctx, root, strings.FieldsFunc(at, func(r rune) bool { return r == '/' }), nil)
}

func (s site) SetVolume(ctx context.Context, set catalog.VolumeSettings) (string, error) {
	return s.cfg.Volumes.RestoreSettings(ctx, set)
}

func (s site) CheckAddress(ctx context.Context, address string) error {
	return s.cfg.Proxy.CheckAddress(ctx, "", address)
}

func (s site) CheckPorts(ctx context.Context, service string, ports []servicestate.Port) error {
	return s.cfg.Proxy.CheckPorts(ctx, service, ports)
}

func (s site) ClaimAddress(ctx context.Context, name, address string) error {
	holder := ipam.Holder{Service: name}
	claimed, err := s.cfg.Addresses.Claimed(holder, address) // by an interrupted restore
	if err == nil && !claimed {
		_, err = s.cfg.Addresses.Claim(ctx, holder, address)
	}
	return err
}

func (s site) LastHealthEvent() (uint64, error) {
	ring, err := events.NewLog(s.cfg.State).Read(events.Health)
	if err != nil {
		return 0, err
	}
	return ring.Seq, nil
}
