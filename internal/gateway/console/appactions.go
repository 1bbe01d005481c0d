package console

import (
	"context"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/service/app"
)

// changeApp returns a handler that changes the application of the request's name and its parameter "owner". The change
// continues when the page is closed, because it takes several calls and would otherwise stay half done.
func changeApp(change func(context.Context, *request, app.User, *app.App) (outcome, error)) handler {
	return func(r *request) (any, error) {
		defer r.commands.Add(-1)
		if r.commands.Add(1) > maxCommands {
			return nil, errTooManyCommands
		}
		ctx, cancel := context.WithCancel(context.WithoutCancel(r.ctx))
		defer cancel()
		go func() {
			select {
			case <-r.ended:
				cancel()
			case <-ctx.Done():
			}
		}()
		user := app.User{Daemon: r.client, UID: r.cred.UID}
		a, err := user.FindOwned(r.ctx, r.name(), r.query.Get("owner"))
		if err != nil {
			return nil, err
		}
		return change(ctx, r, user, a)
	}
}

func stopApp(ctx context.Context, _ *request, user app.User, a *app.App) (outcome, error) {
	return outcome{Text: "the application has stopped"}, user.Stop(ctx, a)
}

func startApp(ctx context.Context, _ *request, user app.User, a *app.App) (outcome, error) {
	started, err := user.Start(ctx, a)
	return outcome{Text: "the application is starting", Warnings: remarksOf(started)}, err
}

func restartApp(ctx context.Context, _ *request, user app.User, a *app.App) (outcome, error) {
	started, err := user.Restart(ctx, a)
	return outcome{Text: "the restart has begun", Warnings: remarksOf(started)}, err
}

func remarksOf(started []app.Started) (remarks []string) {
	for _, s := range started {
		remarks = append(remarks, s.Change.Remarks...)
	}
	return remarks
}

// removeApp deletes volumes only if the parameters "volume" name exactly those that the removal would delete. An apply
// since the user's confirmation may have added one.
func removeApp(ctx context.Context, r *request, user app.User, a *app.App) (outcome, error) {
	confirmed := r.query["volume"]
	if len(confirmed) > 0 && !slices.Equal(confirmed, a.OwnVolumes()) {
		return outcome{}, errs.E(errs.Invalid, "", "", "the application's volumes differ from those that you confirmed, so nothing was removed").
			WithRemedy("reload the page")
	}
	deleted, err := user.Remove(ctx, a, len(confirmed) > 0)
	if len(deleted) > 0 {
		return outcome{Text: "the application was removed with the volumes " + strings.Join(deleted, ", ")}, err
	}
	return outcome{Text: "the application was removed, and its data is kept"}, err
}
