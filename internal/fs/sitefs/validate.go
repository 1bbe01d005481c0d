package sitefs

import (
	"slices"
	"strings"
	"syscall"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
)

// sanitize reports whether a part of another site's message is well formed, and removes what must not apply here.
func sanitize(part any) bool {
	switch p := part.(type) {
	case *meta.Attr:
		return *p == meta.Attr{} || p.Ino != 0 && p.Size <= meta.MaxFile && (p.Volume == 0 || p.Mode&syscall.S_IFMT == syscall.S_IFDIR)
	case *meta.Dirent:
		return meta.CheckName(p.Name) == nil
	case *server.Move:
		return p.Ino != 0 && p.Parent != 0 && meta.CheckName(p.Name) == nil
	case *meta.Fences:
		return p.Index == 0 && len(p.Jobs) == 0 && !p.All
	case *server.Grant:
		return p.Mode == server.None || p.Mode <= server.Write && p.Ino != 0
	case *server.Found:
		return p.Attr.Ino != 0 && p.Grant.Ino == p.Attr.Ino
	case *server.Content:
		return validExtents(p.Extents)
	case *server.XattrsReply:
		return dropPrivileged(p)
	case *server.RecallManyRequest:
		return len(p.Recalls) <= server.MaxAttrs
	case *server.TakeoverRequest:
		return p.Limit >= 0
	}
	return true
}

func validExtents(all []meta.Extent) bool {
	var end uint64
	for _, e := range all {
		inline := e.Block == nil && len(e.Data) == int(e.Len)
		if e.Off < end || e.Off > meta.MaxFile || e.Len == 0 || e.Len > ids.MaxBlock || e.From != 0 || !inline && (e.Block == nil || e.Data != nil) {
			return false
		}
		end = e.Off + uint64(e.Len)
	}
	return true
}

// dropPrivileged keeps only ACLs and the attributes of users. A file's capabilities would apply on this machine.
func dropPrivileged(r *server.XattrsReply) (valid bool) {
	var kept server.XattrsReply
	valid = len(r.Names) == len(r.Values)
	for i, name := range r.Names {
		if valid && (meta.IsList(name) || strings.HasPrefix(name, meta.UserXattrs)) {
			kept.Names, kept.Values = append(kept.Names, name), append(kept.Values, r.Values[i])
		}
	}
	*r = kept
	return valid
}

// answers reports whether a reply fits its request.
func answers(request, reply any) bool {
	switch q := request.(type) {
	case server.OpenRequest:
		r := reply.(*server.OpenReply)
		return r.Session != 0 && r.Fences == nil
	case server.AcquireRequest:
		r := reply.(*server.AcquireReply)
		return describes(q.Ino, &r.Attr, r.Grant)
	case server.LookupRequest:
		r := reply.(*server.LookupReply)
		return describes(q.Parent, &r.DirAttr, r.Dir) && describes(r.Ino, &r.Attr, r.Child) && r.Ino != q.Parent
	case server.ReadDirRequest:
		r := reply.(*server.ReadDirReply)
		for _, e := range r.Entries {
			if e.Name <= q.After || e.Ino == 0 || e.Ino == q.Dir {
				return false
			}
			q.After = e.Name
		}
		return describes(q.Dir, &r.Attr, r.Dir) && (!r.More || len(r.Entries) > 0)
	case server.ExtentsRequest:
		r := reply.(*server.ExtentsReply)
		advances := len(r.Extents) > 0 && r.Extents[0].Off+uint64(r.Extents[0].Len) > q.From
		return validExtents(r.Extents) && len(r.Target) <= meta.MaxTarget && (advances || len(r.Extents) == 0 && !r.More)
	case server.ApplyRequest:
		return answersApply(&q, reply.(*server.ApplyReply))
	}
	return true
}

func describes(ino ids.Inode, a *meta.Attr, g server.Grant) bool {
	return a.Ino == ino && (g.Ino == ino || g.Ino == 0)
}

func answersApply(q *server.ApplyRequest, r *server.ApplyReply) bool {
	complete := len(r.Results) == len(q.Ops) || q.Prompt && len(r.Results) == len(q.Ops)-1 || r.Busy && len(q.Keep) > 0 && len(r.Results) == 0
	if !complete || len(r.Grants) != len(r.Attrs) {
		return false
	}
	for i, g := range r.Grants {
		if g.Ino == 0 || r.Attrs[i].Ino != g.Ino {
			return false
		}
	}
	for i, res := range r.Results {
		kind := q.Ops[i].Kind
		if res.Err == 0 && res.Ino == 0 && (kind == meta.OpCreate || kind == meta.OpReserve) || slices.Contains(res.Attrs, meta.Attr{}) {
			return false
		}
	}
	return true
}
