package search

import (
	"math"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/find"
)

// toQuery checks a request, and translates its IDs to the cluster's.
func toQuery(req *api.FindRequest, accounts idmap.Map) (find.Query, error) {
	q := find.Query{Size: toRange(req.Size), Atime: toRange(req.Accessed), Mtime: toRange(req.Modified), Ctime: toRange(req.Changed),
		UIDs: clusterIDs(accounts, idmap.User, req.Uid), GIDs: clusterIDs(accounts, idmap.Group, req.Gid),
		Empty: req.Empty, MinDepth: req.MinDepth, MaxDepth: math.MaxUint32, OneVolume: req.OneVolume, Details: req.Details}
	if req.MaxDepth != nil {
		q.MaxDepth = *req.MaxDepth
	}
	for _, mode := range req.Types {
		q.Types |= find.TypeBit(mode)
	}
	if len(req.Patterns) > maxPatterns {
		return q, errs.E(errs.TooLarge, "find files", "", "a search takes at most %d patterns", maxPatterns)
	}
	for _, p := range req.Patterns {
		pattern := find.Pattern{Text: p.Text, Fold: p.IgnoreCase}
		if err := pattern.Check(); err != nil {
			return q, err
		}
		q.Names = append(q.Names, pattern)
	}
	return q, nil
}

func toRange(r *api.FindRange) *find.Range {
	if r == nil {
		return nil
	}
	return &find.Range{Min: r.Min, Max: r.Max}
}

// clusterIDs returns the IDs that this machine shows as local.
func clusterIDs(accounts idmap.Map, k idmap.Kind, local *uint32) []uint32 {
	if local == nil {
		return nil
	}
	id := accounts.ToTree.Of(k, *local)
	return append(accounts.Others(k, id), id)
}

func toResponse(b *batch, accounts idmap.Map, details bool) *api.FindResponse {
	resp := &api.FindResponse{}
	for _, m := range b.Matches {
		resp.Paths = append(resp.Paths, []byte(m.Path))
		if details {
			resp.Details = append(resp.Details, &api.FindDetails{Mode: m.Mode, Size: m.Size, Modified: m.Mtime,
				Uid: accounts.ToLocal.Of(idmap.User, m.UID), Gid: accounts.ToLocal.Of(idmap.Group, m.GID)})
		}
	}
	for _, p := range b.Problems {
		resp.Problems = append(resp.Problems, &api.FindProblem{Path: []byte(p.Path), Problem: p.Text})
	}
	return resp
}
