package webdav

import (
	"context"
	"crypto/sha256"
	"encoding/xml"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	dav "golang.org/x/net/webdav"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

const (
	maxProperties = 64       // dead properties of a file
	maxProperty   = 16 << 10 // bytes of one, as stored

	propertyPrefix = "user.unum.webdav-property." // and a hash of the property's name
	davSpace       = "DAV:"
)

// A storedProperty is the value of an extended attribute. Each property has its own, so that concurrent requests
// for different ones do not overwrite each other.
type storedProperty struct {
	Space string `cbor:"1,keyasint"`
	Local string `cbor:"2,keyasint"`
	Lang  string `cbor:"3,keyasint,omitempty"`
	XML   []byte `cbor:"4,keyasint,omitempty"`
}

func attributeFor(name xml.Name) string {
	sum := sha256.Sum256([]byte(name.Space + " " + name.Local))
	return fmt.Sprintf("%s%x", propertyPrefix, sum[:16])
}

// decodeProperty accepts only what can be put into a response as it is: any program may write the attribute.
func decodeProperty(value []byte) (dav.Property, bool) {
	var s storedProperty
	if len(value) > maxProperty || wire.Unmarshal(value, &s) != nil || s.Space == davSpace || strings.Contains(string(s.XML), "<?") {
		return dav.Property{}, false
	}
	doc, err := parseXML(fmt.Appendf(nil, "<%s>%s</%[1]s>", s.Local, s.XML))
	if err != nil || !doc.elements[xml.Name{Local: s.Local}] || strings.ContainsAny(s.Local, "<>") {
		return dav.Property{}, false
	}
	return dav.Property{XMLName: xml.Name{Space: s.Space, Local: s.Local}, Lang: s.Lang, InnerXML: s.XML}, true
}

// storedProperties returns a file's dead properties by attribute, without decoding them.
func (q *request) storedProperties(id sharefs.ID) (map[string][]byte, error) {
	names, err := q.view.ListXattr(q.ctx, id)
	if err != nil {
		return nil, err
	}
	stored := map[string][]byte{}
	for _, name := range names {
		if !strings.HasPrefix(name, propertyPrefix) {
			continue
		}
		if value, err := q.view.GetXattr(q.ctx, id, name); err == nil {
			stored[name] = value
		} else if !errs.Has(err, errs.NoData) {
			return nil, err
		}
	}
	return stored, nil
}

// visibleProperties is storedProperties, but a file that is gone or that the caller may not read has none.
func (q *request) visibleProperties(id sharefs.ID) (map[string][]byte, error) {
	stored, err := q.storedProperties(id)
	if errs.Has(err, errs.Permission) || errs.Has(err, errs.Stale) || errs.Has(err, errs.NotFound) {
		return nil, nil
	}
	return stored, err
}

func (q *request) copyProperties(from sharefs.ID, set func(ctx context.Context, name string, value []byte) error) error {
	stored, err := q.visibleProperties(from)
	for name, value := range stored {
		if err := set(q.ctx, name, value); err != nil {
			return err
		}
	}
	return err
}

// patchProperties applies all changes durably, or none.
func (q *request) patchProperties(f sharefs.File, patches []dav.Proppatch) ([]dav.Propstat, error) {
	id := f.ID
	before, err := q.storedProperties(id)
	if err != nil {
		return nil, err
	}
	after := maps.Clone(before)
	var mtime *int64
	var names []dav.Property
	refused := map[xml.Name]int{}
	for _, patch := range patches {
		for _, p := range patch.Props {
			names = append(names, dav.Property{XMLName: p.XMLName})
			attribute := attributeFor(p.XMLName)
			if !patch.Remove && (p.XMLName == ownCloudMtime || p.XMLName == windowsMtime) {
				ns, ok := parseTime(string(p.InnerXML))
				if mtime = &ns; !ok {
					refused[p.XMLName] = http.StatusConflict
				} else if !q.view.Owns(f) && time.Unix(0, ns).Unix() == time.Unix(0, f.Mtime).Unix() {
					mtime = nil // Windows repeats it beside other properties
				} else if !q.view.Owns(f) && !isPresent(ns) {
					refused[p.XMLName] = http.StatusForbidden
				}
				if p.XMLName == ownCloudMtime {
					continue
				}
			}
			if delete(after, attribute); !patch.Remove {
				after[attribute] = wire.MustMarshal(storedProperty{p.XMLName.Space, p.XMLName.Local, p.Lang, p.InnerXML})
			}
			_, valid := decodeProperty(after[attribute])
			switch {
			case p.XMLName.Space == davSpace:
				refused[p.XMLName] = http.StatusForbidden
			case patch.Remove:
			case len(after[attribute]) > maxProperty || len(after) > maxProperties:
				refused[p.XMLName] = http.StatusInsufficientStorage
			case !valid:
				refused[p.XMLName] = http.StatusConflict
			}
		}
	}
	if len(refused) > 0 {
		return refusedPatch(names, refused), nil
	}
	if err = q.storeProperties(q.ctx, id, before, after); err == nil {
		err = q.setMtime(f, mtime)
	}
	if err != nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(q.ctx), cleanupLimit)
		defer cancel()
		return nil, errors.Join(err, q.storeProperties(ctx, id, after, before))
	}
	return []dav.Propstat{{Status: http.StatusOK, Props: names}}, nil
}

func refusedPatch(names []dav.Property, refused map[xml.Name]int) (stats []dav.Propstat) {
	for _, p := range names {
		status, ok := refused[p.XMLName]
		if !ok {
			status = http.StatusFailedDependency
		}
		stats = append(stats, dav.Propstat{Status: status, Props: []dav.Property{p}})
	}
	return stats
}

// storeProperties writes the difference between two sets of properties.
func (q *request) storeProperties(ctx context.Context, id sharefs.ID, from, to map[string][]byte) error {
	for name := range from {
		if to[name] == nil {
			if err := q.view.RemoveXattr(ctx, id, name); err != nil && !errs.Has(err, errs.NoData) {
				return err
			}
		}
	}
	for name, value := range to {
		if !slices.Equal(value, from[name]) {
			if err := q.view.SetXattr(ctx, id, name, value); err != nil {
				return err
			}
		}
	}
	return q.view.Sync(ctx, id)
}
