package node

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/store/block"
	"github.com/unum-os/unum/internal/store/placement"
)

// volumesSetting is the key of the record that has what was set for single volumes: a list of volumeSet.
const volumesSetting = "settings/volumes"

// leastQuota is the least that can be set, in bytes: less is a number without its unit.
const leastQuota = 1 << 20

// volumeSet is what was set for a volume. What is zero there is as for all.
type volumeSet struct {
	ID     ids.Volume `cbor:"1,keyasint" json:"id"`
	Copies int        `cbor:"2,keyasint,omitempty" json:"copies,omitempty"`
	Quota  uint64     `cbor:"3,keyasint,omitempty" json:"quota,omitempty"` // bytes that its files may take
	Packed bool       `cbor:"4,keyasint,omitempty" json:"compressed,omitempty"`
}

// volumeSets reads the setting. What makes no sense is as if it was not there.
func volumeSets(get func(key string) (state.Key, error)) (list []volumeSet, mod uint64, err error) {
	k, err := get(volumesSetting)
	if errs.Has(err, errs.NotFound) {
		return nil, 0, nil
	}
	if json.Unmarshal(k.Value, &list) != nil {
		list = nil
	}
	for i := range list {
		if list[i].Copies < 1 || list[i].Copies > maxCopies {
			list[i].Copies = 0
		}
	}
	return list, k.Mod, err
}

// setOf returns what was set for a volume, as this node knows it.
func (n *Node) setOf(v ids.Volume) volumeSet {
	l := *n.volumeSets.Load()
	if i := slices.IndexFunc(l, func(s volumeSet) bool { return s.ID == v }); i >= 0 {
		return l[i]
	}
	return volumeSet{ID: v}
}

// ownCopies returns the volumes whose blocks have another number of copies than the others'.
func ownCopies(list []volumeSet, copies int) (out []placement.Volume) {
	for _, s := range list {
		if s.Copies != 0 && s.Copies != copies {
			out = append(out, placement.Volume{ID: s.ID, Copies: s.Copies})
		}
	}
	slices.SortFunc(out, func(a, b placement.Volume) int { return cmp.Compare(a.ID, b.ID) })
	return slices.CompactFunc(out, func(a, b placement.Volume) bool { return a.ID == b.ID })
}

// copiesOf returns how many nodes keep a block of the volume, or will soon: that is set, and there are so many.
func (n *Node) copiesOf(v ids.Volume) int {
	c := n.setOf(v).Copies
	if c == 0 {
		c, _ = n.copies()
	}
	return min(c, len(n.placement().Table().Nodes))
}

// setVolume changes what is set for a volume, which others may do at the same time.
func (n *Node) setVolume(ctx context.Context, v ids.Volume, change func(*volumeSet)) error {
	for {
		if _, err := n.rec.ReadIndex(ctx); err != nil {
			return unanswered(err)
		}
		list, mod, err := volumeSets(n.record.view().Get)
		if err != nil {
			return err
		}
		i := slices.IndexFunc(list, func(s volumeSet) bool { return s.ID == v })
		if i < 0 {
			i, list = len(list), append(list, volumeSet{ID: v})
		}
		was := list[i]
		if change(&list[i]); list[i] == was {
			return nil
		}
		if list[i] == (volumeSet{ID: v}) {
			list = slices.Delete(list, i, i+1)
		}
		b, err := json.Marshal(list)
		if err != nil {
			return err
		}
		if _, err = n.tell(ctx, state.Command{Put: &state.Put{Key: volumesSetting, Value: b, Expect: &mod}}); !errs.Has(err, errs.Stale) && !errs.Has(err, errs.Exists) {
			return err
		}
	}
}

// Set changes how a volume is kept.
func (a *volumesAPI) Set(ctx context.Context, req *api.SetVolumeRequest) (*api.SetVolumeResponse, error) {
	n := a.n
	fail := func(err error) (*api.SetVolumeResponse, error) {
		return nil, errs.Wrap(err, "set volume", req.Name)
	}
	if c := req.GetCopies(); c > maxCopies {
		return fail(errs.E(errs.Invalid, "", "", "cannot keep %d copies: use 1 to %d, or 0 for the cluster's default", c, maxCopies))
	}
	if q := req.GetQuota(); q > 0 && q < leastQuota {
		return fail(errs.E(errs.Invalid, "", "", "a quota of %d bytes is too small", q).WithRemedy("give a size with its unit, as in 200GiB"))
	}
	v, known, err := n.volumeNamed(ctx, req.Name)
	if req.Name == state.RootVolume {
		known = true
	}
	if err == nil && !known {
		err = errs.E(errs.NotFound, "", "", "there is no such volume").WithRemedy("unum volume list")
	}
	if err == nil {
		err = n.administers(ctx, "set volume")
	}
	if err != nil {
		return fail(err)
	}
	if err := n.setVolume(ctx, v.ID, func(s *volumeSet) {
		if req.Copies != nil {
			s.Copies = int(*req.Copies)
		}
		if req.Quota != nil {
			s.Quota = *req.Quota
		}
		if req.Compress != nil {
			s.Packed = *req.Compress
		}
	}); err != nil {
		return fail(err)
	}
	if err := n.refreshMembers(); err != nil {
		return fail(err)
	}
	if v.ID == 0 {
		v = withRoot(state.Volumes{})[0]
	}
	return &api.SetVolumeResponse{Volume: n.showVolume(ctx, v)}, nil
}

// volumeBlocks are the blocks of one volume, as its client wants them.
type volumeBlocks struct {
	*block.Client
	of ids.Volume
}

func (b volumeBlocks) Put(ctx context.Context, data []byte) (ids.BlockName, error) {
	return b.Client.Put(ctx, b.of, data)
}

func (b volumeBlocks) PutAgain(ctx context.Context, data []byte) (ids.BlockName, error) {
	return b.Client.PutAgain(ctx, b.of, data)
}

func (b volumeBlocks) PutWhole(ctx context.Context, data []byte) (ids.BlockName, error) {
	return b.Client.PutWhole(ctx, b.of, data)
}

// ownOf gives a volume's client what the volume has of its own.
func (n *Node) ownOf(v ids.Volume, c *client.Config) {
	c.Blocks = volumeBlocks{n.blocks, v}
	c.Space = func() uint64 { return n.space(v).free }
	c.Reclaim = reclaimer{n, v}.reclaim
	c.Quota = func() (quota, used uint64) {
		if quota = n.setOf(v).Quota; quota == 0 {
			return 0, 0
		}
		if g := n.host.Group(v.Group()); g != nil {
			if u, err := n.usage(g); err == nil {
				used = u.Bytes
			}
		}
		return quota, used
	}
}
