// Package httpfs holds what the gateways that move files over HTTP have in common: deadlines for
// slow clients, block-sized reads and writes, and the status that stands for an error.
package httpfs

import (
	"errors"
	"net/http"
	"net/netip"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
)

// Status returns the HTTP status for an error of the file system or of a Transfer.
func Status(err error) int {
	switch {
	case errors.Is(err, ErrIdle):
		return http.StatusRequestTimeout
	case errors.Is(err, syscall.EROFS):
		return http.StatusForbidden
	}
	switch errs.ClassOf(err) {
	case errs.NotFound, errs.NoData:
		return http.StatusNotFound
	case errs.Exists, errs.NotDir, errs.IsDir, errs.NotEmpty, errs.Loop, errs.CrossVolume, errs.TooManyLinks:
		return http.StatusConflict
	case errs.Permission:
		return http.StatusForbidden
	case errs.Unauthorized:
		return http.StatusUnauthorized
	case errs.Invalid, errs.TooLong:
		return http.StatusBadRequest
	case errs.TooLarge:
		return http.StatusRequestEntityTooLarge
	case errs.NoSpace, errs.Quota:
		return http.StatusInsufficientStorage
	case errs.LockHeld:
		return http.StatusLocked
	case errs.NotSupported:
		return http.StatusNotImplemented
	case errs.Stale, errs.NoQuorum, errs.NotLeader, errs.Unavailable, errs.Timeout, errs.Busy, errs.Interrupted:
		return http.StatusServiceUnavailable // another attempt may succeed
	}
	return http.StatusInternalServerError
}

// Peer returns the address of the request's connection, or the zero Addr. It trusts no header.
func Peer(r *http.Request) netip.Addr {
	peer, _ := netip.ParseAddrPort(r.RemoteAddr)
	return peer.Addr().Unmap().WithZone("")
}

// Inert sets the headers that keep a browser from running a response as a page of this origin.
func Inert(h http.Header) {
	h.Set("Content-Security-Policy", "sandbox; default-src 'none'")
	h.Set("X-Content-Type-Options", "nosniff")
}
