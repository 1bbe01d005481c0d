package ssocmd

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/auth/kerberos"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/member/signon"
)

const (
	// maxFailures is how many attempts in a row may fail for reasons that can pass.
	maxFailures = 3
	// failurePause is what each of them adds to the shortest pause before the next.
	failurePause = time.Second
)

// LoginOIDC logs a local account in through the OIDC provider, with the flow that the cluster prefers or with the device flow.
func LoginOIDC(cmd *cobra.Command, account *uint32, device bool) (*api.LoginResponse, error) {
	redirect := signon.LoginRedirect
	if device {
		redirect = ""
	}
	begun, err := begin(cmd, signon.OIDC, redirect)
	if err != nil {
		return nil, err
	}
	req := &api.LoginRequest{Provider: signon.OIDC, Account: account, Evidence: begun.Challenge}
	if begun.State == "" {
		fmt.Fprintf(cmd.ErrOrStderr(), "Open %s in a browser on any machine, and confirm the code %s\n", begun.Url, begun.Code)
	} else if req.Response, err = awaitRedirect(cmd.Context(), begun.Url, redirect, begun.State, cmd.InOrStdin(), cmd.ErrOrStderr()); err != nil {
		return nil, err
	}
	return finish(cmd, req, begun.Interval.AsDuration())
}

// LoginKerberos logs a local account in with the caller's ticket.
func LoginKerberos(cmd *cobra.Command, account *uint32) (*api.LoginResponse, error) {
	begun, err := begin(cmd, signon.Kerberos, "")
	if err != nil {
		return nil, err
	}
	ticket, err := cmdenv.Interruptibly(cmd.Context(), func() ([]byte, error) { return kerberos.Request(begun.Service, begun.Challenge) })
	if err != nil {
		return nil, err
	}
	return finish(cmd, &api.LoginRequest{Provider: signon.Kerberos, Account: account, Evidence: ticket}, 0)
}

func begin(cmd *cobra.Command, provider, redirect string) (begun *api.BeginLoginResponse, err error) {
	err = ask(cmd, func(ctx context.Context, c *api.Client) (err error) {
		begun, err = c.Users.BeginLogin(ctx, &api.BeginLoginRequest{Provider: provider, Redirect: redirect})
		return err
	})
	return begun, err
}

// finish presents the evidence to the daemon.
func finish(cmd *cobra.Command, req *api.LoginRequest, interval time.Duration) (*api.LoginResponse, error) {
	return presentUntilDecided(cmd.Context(), req, interval, func() (r *api.LoginResponse, err error) {
		err = ask(cmd, func(ctx context.Context, c *api.Client) (err error) { r, err = c.Users.Login(ctx, req); return err })
		return r, err
	})
}

// presentUntilDecided calls present after each interval, and keeps the evidence in req current.
func presentUntilDecided(ctx context.Context, req *api.LoginRequest, interval time.Duration, present func() (*api.LoginResponse, error)) (*api.LoginResponse, error) {
	var failures []error
	for clock.Sleep(ctx, max(interval, time.Duration(len(failures))*failurePause)) {
		switch r, err := present(); {
		case err == nil && r.User == nil:
			req.Evidence, failures = r.Pending, nil
		case (errs.Unanswered(err) || errs.Has(err, errs.Busy)) && len(failures) < maxFailures:
			failures = append(failures, err)
		case errs.Has(err, errs.Unauthorized) && len(failures) > 0: // a code works once, so the failed attempt may be the cause
			return nil, errs.E(errs.Unauthorized, "", "", "%s; the next attempt was refused: %w", errs.Line(failures[0]), err)
		default:
			return r, err
		}
	}
	return nil, context.Cause(ctx)
}

// ask is cmdenv.AskLong without the advice to use sudo, which would log root in.
func ask(cmd *cobra.Command, f func(context.Context, *api.Client) error) error {
	ctx, cancel := context.WithTimeout(cmd.Context(), 3*cmdenv.AskLimit)
	defer cancel()
	return cmdenv.Connect(ctx, func(c *api.Client) error { return f(ctx, c) })
}
