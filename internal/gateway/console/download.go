package console

import (
	"crypto/rand"
	"maps"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/gateway/httpfs"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

const (
	// ticketLife is how long a browser may take to begin a download.
	ticketLife = time.Minute
	// maxTickets bounds the downloads of a session that have not begun.
	maxTickets = 64
)

// A ticket permits one download. A browser sends no token with a download, so its URL must carry a secret.
type ticket struct {
	path filePath
	ends clock.Instant
}

// openRegular opens a regular file for reading, and returns its size then.
func (r *fileRequest) openRegular(f sharefs.File) (*sharefs.OpenFile, int64, error) {
	if !f.IsRegular() {
		return nil, 0, errs.E(errs.Invalid, "", "", "it is not a regular file")
	}
	open, err := r.view.Open(r.ctx, f.ID, true, false)
	if err != nil {
		return nil, 0, err
	}
	if f, err = open.Stat(r.ctx); err != nil {
		open.Close()
		return nil, 0, err
	}
	return open, int64(f.Size), nil
}

// openFile returns the URL from which to download a file, or none for a directory.
func openFile(r *fileRequest) (any, error) {
	f, _, err := r.resolve()
	if err != nil || f.IsDir() {
		return struct{}{}, err
	}
	open, _, err := r.openRegular(f) // the page can show an error, the download cannot
	if err != nil {
		return nil, err
	}
	open.Close()
	r.server.mu.Lock()
	defer r.server.mu.Unlock()
	now := r.server.cfg.Clock.Now()
	maps.DeleteFunc(r.tickets, func(_ tokenHash, t ticket) bool { return !now.Before(t.ends) })
	if len(r.tickets) >= maxTickets {
		return nil, errs.E(errs.Busy, "", "", "%d downloads have not begun yet", maxTickets).WithRemedy("wait a minute")
	}
	token := rand.Text()
	r.tickets[hashOf(token)] = ticket{r.path, now.Add(ticketLife)}
	return map[string]string{"url": "/download/" + token}, nil
}

// takeTicket returns a ticket and its session, or a nil session.
func (s *Server) takeTicket(token string) (*session, ticket) {
	s.mu.Lock()
	defer s.mu.Unlock()
	hash := hashOf(token)
	for _, ses := range s.sessions {
		if t, ok := ses.tickets[hash]; ok && s.cfg.Clock.Now().Before(t.ends) {
			delete(ses.tickets, hash)
			return ses, t
		}
	}
	return nil, ticket{}
}

func (s *Server) serveDownload(w http.ResponseWriter, r *http.Request) {
	httpfs.Inert(w.Header())
	ses, t := s.takeTicket(r.PathValue("ticket"))
	if ses == nil {
		writeError(w, http.StatusNotFound, errs.E(errs.NotFound, "", "", "the address of a download works only once").WithRemedy("click the file in the console again"))
		return
	}
	s.serveSession(w, r, ses, untilDone, func(r *request) (any, error) {
		r.query = url.Values{"path": {t.path.String()}}
		return onFiles("download", sendFile)(r)
	})
}

func sendFile(r *fileRequest) (any, error) {
	f, _, err := r.resolve()
	if err != nil {
		return nil, err
	}
	open, size, err := r.openRegular(f)
	if err != nil {
		return nil, err
	}
	defer open.Close()
	name := printable.String(strings.ToValidUTF8(r.path[len(r.path)-1], "_"))
	h := r.out.Header()
	h.Set("Content-Type", "application/octet-stream")
	h.Set("Content-Disposition", "attachment; filename*=UTF-8''"+encodeName(name))
	h.Set("Content-Length", strconv.FormatInt(size, 10))
	if _, err := httpfs.NewReader(r.ctx, open, size).WriteTo(r.out); err != nil {
		r.server.cfg.Log.Info("download failed", "uid", r.cred.UID, "err", err)
		panic(http.ErrAbortHandler) // the browser must not take a part for the whole
	}
	return nil, nil
}
