package published

import (
	"context"
	"net/http"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
)

// ServeHTTP answers GET /NAME, and GET /NAME/PATH for a file of a directory.
func (f *Finder) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	h := w.Header()
	if h.Set("Cache-Control", "no-store"); r.Method != http.MethodGet && r.Method != http.MethodHead {
		h.Set("Allow", "GET, HEAD")
		w.WriteHeader(http.StatusMethodNotAllowed)
		return
	}
	var content *Content
	name, err := f.resolve(r.Context(), strings.TrimPrefix(r.URL.Path, "/"))
	if err == nil {
		content, err = f.Open(r.Context(), name)
	}
	switch {
	case errs.Has(err, errs.NotFound), errs.Has(err, errs.Invalid):
		http.NotFound(w, r)
	case err != nil:
		http.Error(w, "no intact copy is available", http.StatusBadGateway)
	default:
		defer content.Close()
		h.Set("Cache-Control", "public, max-age=31536000, immutable")
		h.Set("ETag", `"`+name.hex()+`"`)
		h.Set("Content-Type", "application/octet-stream")
		h.Set("X-Content-Type-Options", "nosniff")
		http.ServeContent(w, r, "", time.Time{}, content) // after a failure the response is shorter than announced
	}
}

// index is a parsed manifest.
type index struct {
	of    Name
	files map[string]Name
}

func (f *Finder) resolve(ctx context.Context, target string) (Name, error) {
	text, file, inside := strings.Cut(target, "/")
	name, err := ParseName(text)
	if err != nil || !name.IsDir || !inside { // after a file's name, the rest only says how to save it
		return name, err
	}
	x := f.index.Load()
	if x == nil || x.of != name {
		all, err := f.manifest(ctx, name)
		if err != nil {
			return name, err
		}
		x = &index{name, map[string]Name{}}
		for _, e := range all {
			x.files[e.path] = e.name
		}
		f.index.Store(x)
	}
	if x.files[file] == (Name{}) {
		return name, errs.NotFound.Err()
	}
	return x.files[file], nil
}
