// Package clusterdefs exports and imports a cluster's definitions through the control API.
//
// A restore calls Begin, receives the volumes, and calls Finish. After an interruption it starts again with Begin.
package clusterdefs

import (
	"context"
	"io"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
)

// reportLimit bounds Report. It outlasts an election.
const reportLimit = 20 * time.Second

// Exported is the result of Export.
type Exported struct {
	*api.ExportSummary
	Document []byte
}

// Export returns the definitions, and takes a snapshot of every volume unless the name is empty. With secrets, the
// document holds them unencrypted.
func Export(ctx context.Context, c *api.Client, snapshot string, secrets bool) (*Exported, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := c.Backups.Export(ctx, &api.ExportDefinitionsRequest{Snapshot: snapshot, Secrets: secrets})
	if err != nil {
		return nil, err
	}
	var e Exported
	for e.ExportSummary == nil {
		r, err := stream.Recv()
		if err != nil {
			return nil, err
		}
		e.Document, e.ExportSummary = append(e.Document, r.Data...), r.Summary
	}
	return &e, nil
}

// Check fails as Begin would, and changes nothing.
func Check(ctx context.Context, c *api.Client, document []byte) error {
	_, err := upload(ctx, c, document, &api.ImportRequest{Check: true})
	return err
}

// Begin restores users and settings. Class NotEmpty: the cluster is in use.
func Begin(ctx context.Context, c *api.Client, document []byte) (*api.ImportResponse, error) {
	return upload(ctx, c, document, &api.ImportRequest{})
}

// Finish restores everything that needs the files.
func Finish(ctx context.Context, c *api.Client, document []byte) (*api.ImportResponse, error) {
	return upload(ctx, c, document, &api.ImportRequest{Finish: true})
}

func upload(ctx context.Context, c *api.Client, document []byte, phase *api.ImportRequest) (*api.ImportResponse, error) {
	stream, err := c.Backups.Import(ctx)
	if err != nil {
		return nil, err
	}
	w := api.ChunkWriter(func(b []byte) error {
		return stream.Send(&api.ImportRequest{Data: b, Finish: phase.Finish, Check: phase.Check})
	})
	if _, err := w.Write(document); err != nil && err != io.EOF { // after EOF, the response has the cause
		return nil, err
	}
	return stream.CloseAndRecv()
}

// Report records the result of a backup, even if ctx has ended.
func Report(ctx context.Context, c *api.Client, r *api.BackupResult, failure error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), reportLimit)
	defer cancel()
	if r.Destination = api.Text(r.Destination); failure != nil {
		r.Error = api.Text(errs.Line(failure))
	}
	_, err := c.Backups.Report(ctx, r)
	return err
}
