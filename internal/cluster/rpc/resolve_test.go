package rpc

import (
	"context"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
)

// The resolver rejects a name with an empty label without asking any server.
func TestUnresolvedNameIsExplained(t *testing.T) {
	_, _, err := JoinAt(context.Background(), TCP, clock.Real, "alpha..local:7400", pki.Token{}, nil)
	if !errs.Has(err, errs.Unavailable) || !strings.Contains(err.Error(), "mDNS") || !strings.Contains(err.Error(), "getent hosts alpha..local") {
		t.Errorf("%v", err)
	}
}
