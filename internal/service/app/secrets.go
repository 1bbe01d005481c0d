package app

import (
	"context"
	"fmt"
	"regexp"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/member/owned"
	"github.com/unum-os/unum/internal/service/compose"
	"github.com/unum-os/unum/internal/service/secret"
)

// setSecret returns the name of a value in the cluster. Each value has its own, so a new value makes a new version
// of its services, and a rollback finds the old one.
func (u User) setSecret(ctx context.Context, s compose.Secret, dryRun bool) (string, error) {
	stem := s.Name[:min(len(s.Name), owned.MaxName-len(".")-secret.DigestLength)]
	resp, err := u.Daemon.Secrets.Set(ctx, &api.SetSecretRequest{Name: stem, Value: s.Value, ByContent: true, DryRun: dryRun})
	if err != nil {
		return "", fmt.Errorf("%s: %w", s.Where, err)
	}
	return resp.Name, nil
}

// nameSecrets gives the requests the names that Record will store.
func (p *Plan) nameSecrets(ctx context.Context) (err error) {
	names := map[string]string{}
	for _, s := range p.app.Secrets {
		if names[s.Name], err = p.user.setSecret(ctx, s, true); err != nil {
			return err
		}
	}
	for _, s := range p.Steps {
		req := s.Request
		req.Spec.Secrets = nil
		for _, f := range req.Spec.Container.SecretFiles {
			if name, own := names[f.Secret]; own {
				f.Secret, req.PlannedSecrets = name, append(req.PlannedSecrets, name)
			}
			req.Spec.Secrets = append(req.Spec.Secrets, f.Secret)
		}
	}
	return nil
}

// pruneSecrets removes the secrets that applies have stored for an application, once nothing uses them. owner is empty
// for the caller.
func (u User) pruneSecrets(ctx context.Context, app, owner string) error {
	resp, err := u.Daemon.Secrets.List(ctx, &api.ListSecretsRequest{})
	stored := regexp.MustCompile(fmt.Sprintf(`^%s\.(secrets|configs)\..*\.[0-9a-f]{%d}$`, regexp.QuoteMeta(app), secret.DigestLength))
	for _, s := range resp.GetSecrets() {
		if len(s.Services) > 0 || !stored.MatchString(s.Name) {
			continue
		}
		_, err := u.Daemon.Secrets.Remove(ctx, &api.RemoveSecretRequest{User: owner, Name: s.Name})
		if err != nil && !errs.Has(err, errs.NotFound) && !errs.Has(err, errs.Busy) { // another user's, or in use after all
			return err
		}
	}
	return err
}
