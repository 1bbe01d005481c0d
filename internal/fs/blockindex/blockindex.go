// Package blockindex answers a storage node's questions (package claims) from one view of a volume's block index.
//
// The caller provides a view of one moment, behind a read barrier. The cost of an answer follows its size. While the
// index is being built, questions fail with class Busy. A Verifier says whether a replica's index may answer.
package blockindex

import (
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/store/claims"
)

// The holders' fence must be as long as the log's, or this does not compile.
var _ = [1]struct{}{}[claims.StoredFor-meta.StoredFor]

// Read answers a query with a page of the journal, a page of the index, or both.
func Read(view meta.View, q claims.Query) (claims.Page, error) {
	u, err := view.Stat()
	if err != nil {
		return claims.Page{}, err
	}
	page := claims.Page{Collections: u.Collections}
	if page.Cursor, err = view.BlockSequence(); err == nil && q.Journal {
		err = readJournal(view, q, &page)
	}
	if err == nil && page.Lists() {
		err = list(view, q, &page)
	}
	return page, err
}

// readJournal fills in the changes. The page's cursor is the journal's head when it begins.
func readJournal(view meta.View, q claims.Query, page *claims.Page) error {
	changes, next, err := view.BlockChanges(q.Cursor, claims.PageSize)
	if page.Reset = errs.Has(err, errs.Stale); page.Reset {
		return nil
	}
	page.More, page.Cursor = next != page.Cursor, next
	seen := map[ids.BlockName]bool{}
	for _, c := range slices.Backward(changes) {
		if seen[c.Name] {
			continue
		}
		seen[c.Name] = true
		to := &page.Added
		if c.Released {
			to, page.Freed = &page.Released, page.Freed+uint64(max(c.Size, 1))
		} else {
			page.Written++
		}
		if q.Follow.Has(c.Name) {
			*to = append(*to, c.Name)
		}
	}
	return err
}

func list(view meta.View, q claims.Query, page *claims.Page) error {
	for within := range q.List.Ranges(q.From) {
		ended := true // the index
		err := view.Blocks(within.First, func(name ids.BlockName, _ uint32) bool {
			switch {
			case !within.Contains(name):
			case len(page.Listed) == claims.PageSize:
				page.Next = &name
			default:
				page.Listed = append(page.Listed, name)
				return true
			}
			ended = false
			return false
		})
		if err != nil || ended || page.Next != nil {
			return err
		}
	}
	return nil
}

// References says which of up to claims.PageSize blocks the volume references. A name may be a stem.
func References(view meta.View, names []ids.BlockName) (claims.Answer, error) {
	if len(names) > claims.PageSize {
		return claims.Answer{}, errs.E(errs.TooLarge, "ask for references", "", "%d names, limit %d", len(names), claims.PageSize)
	}
	u, err := view.Stat()
	if err != nil {
		return claims.Answer{}, err
	}
	a := claims.Answer{Collections: u.Collections}
	a.Referenced, err = view.References(names)
	for i := 0; i < len(names) && err == nil; i++ {
		if names[i] != claims.Stem(names[i]) {
			continue
		}
		err = view.Blocks(names[i], func(name ids.BlockName, _ uint32) bool {
			if claims.Stem(name) == names[i] {
				a.Referenced[i], a.Completed = true, append(a.Completed, name)
			}
			return false
		})
	}
	return a, err
}
