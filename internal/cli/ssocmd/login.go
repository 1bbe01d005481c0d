package ssocmd

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/auth/kerberos"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
)

// maxFailures is how many polls in a row may fail for reasons that can pass.
const maxFailures = 3

// Login logs a local account in through a provider: oidc or kerberos.
func Login(cmd *cobra.Command, provider string, account *uint32) (r *api.LoginResponse, err error) {
	var begun *api.BeginLoginResponse
	if err := ask(cmd, func(ctx context.Context, c *api.Client) (err error) {
		begun, err = c.Users.BeginLogin(ctx, &api.BeginLoginRequest{Provider: provider})
		return err
	}); err != nil {
		return nil, err
	}
	req := &api.LoginRequest{Provider: provider, Account: account, Evidence: begun.Challenge}
	if begun.Service == "" {
		fmt.Fprintf(cmd.ErrOrStderr(), "Open %s in a browser on any machine, and confirm the code %s\n", begun.Url, begun.Code)
	} else if req.Evidence, err = cmdenv.Interruptibly(cmd.Context(), func() ([]byte, error) { return kerberos.Request(begun.Service, begun.Challenge) }); err != nil {
		return nil, err
	}
	for failures := 0; clock.Sleep(cmd.Context(), begun.Interval.AsDuration()); {
		switch err = ask(cmd, func(ctx context.Context, c *api.Client) (err error) { r, err = c.Users.Login(ctx, req); return err }); {
		case err == nil && r.User == nil:
			req.Evidence, failures = r.Pending, 0
		case (errs.Has(err, errs.Unavailable) || errs.Has(err, errs.Busy) || errs.Has(err, errs.Timeout)) && failures < maxFailures:
			failures++
		default:
			return r, err
		}
	}
	return nil, context.Cause(cmd.Context())
}

// ask is cmdenv.AskLong without the advice to use sudo, which would log root in.
func ask(cmd *cobra.Command, f func(context.Context, *api.Client) error) error {
	ctx, cancel := context.WithTimeout(cmd.Context(), 3*cmdenv.AskLimit)
	defer cancel()
	return cmdenv.Connect(ctx, func(c *api.Client) error { return f(ctx, c) })
}
