package ssocmd

import (
	"strings"
	"testing"
	"testing/synctest"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
)

func TestSpentCodeDoesNotHideTheFirstFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		next := errs.E(errs.Timeout, "", "", "the provider is slow")
		_, err := presentUntilDecided(t.Context(), &api.LoginRequest{}, 0, func() (*api.LoginResponse, error) {
			err := next
			next = errs.E(errs.Unauthorized, "", "", "invalid_grant")
			return nil, err
		})
		if !errs.Has(err, errs.Unauthorized) || !strings.Contains(err.Error(), "is slow") || !strings.Contains(err.Error(), "invalid_grant") {
			t.Errorf("got %v", err)
		}
	})
}
