package console

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/gateway/httpfs"
)

// request is a request of a session.
type request struct {
	*session
	ctx     context.Context
	server  *Server
	account Account
	http    *http.Request
	query   url.Values
	out     *httpfs.Transfer
}

// maxForm bounds the JSON in a request's body, in bytes. It holds an application's two files, escaped.
const maxForm = 5 << 20

func (r *request) decode(form any) error {
	if err := json.NewDecoder(http.MaxBytesReader(r.out, r.http.Body, maxForm)).Decode(form); err != nil {
		return errs.E(errs.Invalid, "read the form", "", "%v", err)
	}
	return nil
}

// A handler returns the value to send as JSON, or nil if it has written the response itself.
type handler func(*request) (any, error)

// outcome tells the user what an action did.
type outcome struct {
	Text     string   `json:"text"`
	Warnings []string `json:"warnings,omitempty"`
}

// failure is an error as the pages show it.
type failure struct {
	Error  string `json:"error"`
	Remedy string `json:"remedy,omitempty"`
}

func failureOf(err error) failure {
	text, remedy, _ := strings.Cut(err.Error(), "\ntry: ")
	return failure{text, remedy}
}

// serveSession runs a handler for a session, which may be nil.
func (s *Server) serveSession(w http.ResponseWriter, r *http.Request, ses *session, limit time.Duration, handle handler) {
	account, err := s.enter(ses)
	if err != nil {
		writeError(w, statusOf(err), err)
		return
	}
	defer s.leave(ses)
	s.conns.assign(connOf(r), ses.cred.UID)
	query, err := url.ParseQuery(r.URL.RawQuery) // URL.Query would drop a malformed path, and leave the root
	if err != nil {
		writeError(w, http.StatusBadRequest, errs.Wrap(err, "read the address", ""))
		return
	}
	out := w.(*httpfs.Transfer)
	out.StopOn(ses.ended)
	ctx, cancel := context.WithTimeout(r.Context(), limit)
	defer cancel()
	result, err := handle(&request{session: ses, ctx: ctx, server: s, account: account, http: r, query: query, out: out})
	switch {
	case err == nil && result != nil:
		writeJSON(w, http.StatusOK, result)
	case err == nil:
	case errors.Is(ctx.Err(), context.DeadlineExceeded):
		writeError(w, http.StatusServiceUnavailable, errs.E(errs.Timeout, "", "", "the cluster did not answer within %v", limit).WithRemedy("look at its health on the Overview page"))
	default:
		writeError(w, statusOf(err), err)
	}
}

// statusOf reserves 401, on which a page logs out, for the console's own tokens.
func statusOf(err error) int {
	if errs.Has(err, errs.Unauthorized) && err != errSession && err != errLink {
		return http.StatusForbidden
	}
	return httpfs.Status(err)
}

func writeError(w http.ResponseWriter, status int, err error) { writeJSON(w, status, failureOf(err)) }

func writeJSON(w http.ResponseWriter, status int, v any) {
	b, err := json.Marshal(v)
	if err != nil {
		writeError(w, http.StatusInternalServerError, err)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	w.Write(b)
}

// each calls f with every message of a stream of the control API.
func each[T any](recv func() (*T, error), f func(*T) error) error {
	for {
		m, err := recv()
		if err == io.EOF {
			return nil
		}
		if err == nil {
			err = f(m)
		}
		if err != nil {
			return err
		}
	}
}

// relay sends a stream of the control API as lines of JSON. The last line is a failure or {"done":true}, so that
// the page can tell the end from a lost connection.
func relay[T any](r *request, recv func() (*T, error), convert func(*T) any) {
	r.out.Header().Set("Content-Type", "application/jsonl")
	lines := json.NewEncoder(r.out)
	err := each(recv, func(m *T) error { return errors.Join(lines.Encode(convert(m)), r.out.FlushError()) })
	if err != nil {
		lines.Encode(failureOf(err))
	} else {
		lines.Encode(map[string]bool{"done": true})
	}
}
