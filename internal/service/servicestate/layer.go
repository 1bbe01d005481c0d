package servicestate

import (
	"cmp"
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/container"
)

// Layer is a container's writable layer, which a node keeps for the next run of its replica. Zero means none.
type Layer struct {
	Run     container.Run `cbor:"1,keyasint"` // the last that has had it
	Node    ids.Node      `cbor:"2,keyasint"` // 0: unknown; only placement uses it
	Version uint64        `cbor:"3,keyasint"` // in Service.Layers, a Version.LayerVersion
}

// EarlierLayer returns the layer of the run before the current one of the replica's job j.
func (r *Replica) EarlierLayer(j *jobstate.Job) Layer {
	if j.Incarnation <= 1 {
		return r.Inherits
	}
	l := Layer{Run: container.Run{Job: j.ID, Incarnation: j.Incarnation - 1}, Version: r.Version}
	if n := len(j.Before); n > 0 {
		l.Node = j.Before[n-1]
	}
	return l
}

// LatestLayer returns the layer of the last run of the replica's job j that has had a node.
func (r *Replica) LatestLayer(j *jobstate.Job) Layer {
	if j.Node == 0 {
		return r.EarlierLayer(j)
	}
	return Layer{container.Run{Job: j.ID, Incarnation: j.Incarnation}, j.Node, r.Version}
}

// TakeLayer removes the newest of Service.Layers, and returns it.
func (s *Service) TakeLayer() (l Layer) {
	if n := len(s.Layers); n > 0 {
		l, s.Layers = s.Layers[n-1], s.Layers[:n-1]
	}
	return l
}

// LayerVersion is equal for versions whose replicas can take each other's layers.
func (v *Version) LayerVersion() uint64 { return cmp.Or(v.LayersOf, v.Number) }

// PassLayers gives the current version the layers of another that has the same settings, also those still in use.
func (s *Service) PassLayers(from *Version) { s.Current.LayersOf = from.LayerVersion() }

// PruneLayers forgets the layers that no replica will get: those of other versions, and those beyond the wanted number
// of replicas. A stopped service keeps all.
func (s *Service) PruneLayers() {
	s.Layers = slices.DeleteFunc(s.Layers, func(l Layer) bool { return l.Version != s.Current.LayerVersion() || s.Removing })
	if s.Wanted == 0 {
		return
	}
	room := int(s.Wanted)
	for _, r := range s.Replicas {
		if !r.Retiring && !r.Replace && r.Version == s.Current.Number {
			room--
		}
	}
	s.Layers = s.Layers[max(len(s.Layers)-max(room, 0), 0):]
}
