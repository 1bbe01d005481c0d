package backupapi

import (
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
)

const (
	// maxDamaged bounds the IDs of damaged backups that are recorded for a destination. The latest ones stay.
	maxDamaged = 100
	// maxID bounds the bytes of a backup's ID in a verification.
	maxID = 32
	// maxVerifyDelay is maxDelay for a verification, which reads every backup and so takes longer.
	maxVerifyDelay = 48 * time.Hour
)

// verification is what the verifications of one destination have found. Times are Unix seconds.
type verification struct {
	Reported      int64    `cbor:"1,keyasint"`           // the latest report of any kind
	Attempted     int64    `cbor:"2,keyasint,omitempty"` // the end of the latest attempt to read all backups
	Failure       string   `cbor:"3,keyasint,omitempty"` // why that attempt did not finish
	Finished      int64    `cbor:"4,keyasint,omitempty"` // the end of the latest attempt that did
	ChecksumsOnly bool     `cbor:"5,keyasint,omitempty"` // that one had no key for encrypted backups
	Damaged       []string `cbor:"6,keyasint,omitempty"` // sorted IDs
}

// verifications has them by destination.
type verifications map[string]verification

// add returns the verifications with another report, and without destinations that known lacks. Damage is forgotten
// only after a verification has read that backup again, or has read all without finding it.
func (all verifications) add(req *api.ReportVerificationRequest, known []status, now int64) (verifications, error) {
	kept := verifications{}
	for _, s := range known {
		if v, ok := all[s.Name]; ok || s.Name == req.Destination {
			kept[s.Name] = v
		}
	}
	v, ok := kept[req.Destination]
	if !ok { // it may be a typing error or another cluster's, and nobody could clear its condition
		return nil, errs.E(errs.NotFound, "", "", "it has no backups to this destination")
	}
	damaged := slices.DeleteFunc(slices.Clone(v.Damaged), func(id string) bool { return req.Error == "" && (req.Id == "" || req.Id == id) })
	for _, id := range req.Damaged {
		damaged = append(damaged, state.Cut(id, maxID))
	}
	damaged = slices.Compact(slices.Sorted(slices.Values(damaged)))
	v.Reported, v.Damaged = now, damaged[max(len(damaged)-maxDamaged, 0):]
	if req.Id == "" {
		if v.Attempted, v.Failure = now, state.Cut(req.Error, maxFailure); v.Failure == "" {
			v.Finished, v.ChecksumsOnly = now, req.ChecksumsOnly
		}
	}
	kept[req.Destination] = v
	return kept, nil
}
