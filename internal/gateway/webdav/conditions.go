package webdav

import (
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/gateway/sharefs"
)

// maxConditions bounds the conditions of an If header. A client needs one or two for each lock, and a
// request's header has space for about a thousand tokens.
const maxConditions = 2000

// An ifHeader holds if any of its lists does (RFC 4918, section 10.4).
type ifHeader []ifList

// An ifList holds if all its conditions do.
type ifList struct {
	resource   string // a URL; empty: the request's
	conditions []condition
}

// A condition has either a lock token or an entity tag.
type condition struct {
	not         bool
	token, etag string
}

func parseIf(s string) (h ifHeader, err error) {
	malformed := refuse(http.StatusBadRequest, "the If header is malformed or too long")
	// skip consumes a prefix, and until consumes a nonempty text with its terminator.
	skip := func(prefix string) (ok bool) {
		s, ok = strings.CutPrefix(strings.TrimLeft(s, " \t"), prefix)
		return ok
	}
	until := func(end string) (text string) {
		text, s, _ = strings.Cut(s, end)
		return text
	}
	resource, count := "", 0
	for strings.TrimSpace(s) != "" {
		if skip("<") {
			resource = until(">")
		}
		if !skip("(") {
			return nil, malformed
		}
		list := ifList{resource: resource}
		for len(list.conditions) == 0 || !skip(")") {
			c := condition{not: skip("Not") || skip("not") || skip("NOT")}
			if skip("<") {
				c.token = until(">")
			} else if skip("[") {
				c.etag = until("]")
			}
			if count++; c.token == "" && c.etag == "" || count > maxConditions {
				return nil, malformed
			}
			list.conditions = append(list.conditions, c)
		}
		h = append(h, list)
	}
	return h, nil
}

// submits reports whether the header names a lock's token.
func (h ifHeader) submits(token string) bool {
	return slices.ContainsFunc(h, func(l ifList) bool { return slices.Contains(l.conditions, condition{token: token}) })
}

var errPrecondition = refuse(http.StatusPreconditionFailed, "a condition of the request does not hold")

// precondition evaluates the conditional headers of a request that changes something. The file at the request's
// path is f, or nil.
func (q *request) precondition(f *sharefs.File, locks lockTable) error {
	match, noneMatch := q.Header.Values("If-Match"), q.Header.Values("If-None-Match")
	if len(match) > 0 && !matches(match, f, false) || matches(noneMatch, f, true) {
		return errPrecondition
	}
	if since, err := http.ParseTime(q.Header.Get("If-Unmodified-Since")); err == nil && len(match) == 0 && f != nil &&
		time.Unix(0, f.Mtime).Truncate(time.Second).After(since) {
		return errPrecondition
	}
	if len(q.ifs) > 0 && !slices.ContainsFunc(q.ifs, func(l ifList) bool { return q.holds(l, f, locks) }) {
		return errPrecondition
	}
	return nil
}

// matches reports whether lists of entity tags include f's.
func matches(lists []string, f *sharefs.File, weak bool) bool {
	for tag := range strings.SplitSeq(strings.Join(lists, ","), ",") {
		if tag = strings.TrimSpace(tag); f != nil && (tag == "*" || tag == etag(*f) || weak && tag == "W/"+etag(*f)) {
			return true
		}
	}
	return false
}

// holds evaluates one list of the If header.
func (q *request) holds(list ifList, f *sharefs.File, locks lockTable) bool {
	path := q.path
	if list.resource != "" {
		var err error
		if path, err = q.inShare(list.resource); err != nil {
			return false
		}
	}
	if !slices.Equal(path, q.path) {
		f = nil
		if other, err := q.resolve(path); err == nil {
			f = &other
		}
	}
	// Clients send the token of a parent or of the destination without saying whose it is.
	scopes := []lockPath{digest(path), digest(path.parent())}
	if destination, err := q.inShare(q.Header.Get("Destination")); err == nil && list.resource == "" {
		scopes = append(scopes, digest(destination))
	}
	for _, c := range list.conditions {
		met := f != nil && c.etag == etag(*f)
		if l := locks.find(c.token); l != nil {
			met = slices.ContainsFunc(scopes, l.covers)
		}
		if met == c.not {
			return false
		}
	}
	return true
}
