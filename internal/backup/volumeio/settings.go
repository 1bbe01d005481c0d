package volumeio

import (
	"cmp"
	"context"
	"fmt"
	"reflect"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/archive"
)

// setLayout applies the settings that decide how files are stored.
func (r *Receiver) setLayout(s archive.Settings) error {
	if err := r.set(&api.SetVolumeRequest{Copies: &s.Copies, Compress: &s.Compressed}); err != nil {
		return err
	}
	err := r.set(&api.SetVolumeRequest{Ec: new(cmp.Or(s.EC, "none"))})
	if errs.Has(err, errs.Invalid) || errs.Has(err, errs.NoSpace) {
		fmt.Fprintf(r.Err, "unum: the volume does not get its original layout: %s\n", errs.Line(err))
		return nil
	}
	return err
}

// setAccess applies the other settings. They come last, because a quota may be below what the files once took.
func (r *Receiver) setAccess(s archive.Settings) error {
	users := &api.UserQuotas{}
	for _, e := range s.Users {
		users.List = append(users.List, &api.UserQuotas_Exception{Uid: e.UID, Bytes: e.Bytes, Files: e.Files})
	}
	return r.set(&api.SetVolumeRequest{Quota: &s.Quota, FileQuota: &s.FileQuota, UserQuota: &s.UserQuota, UserFileQuota: &s.UserFileQuota, Users: users,
		Offline: &s.Offline, Session: &s.Session})
}

func (r *Receiver) set(req *api.SetVolumeRequest) error {
	ctx, cancel := context.WithTimeout(r.ctx, volumeTimeout)
	defer cancel()
	req.Name = r.Volume
	_, err := r.Client.Volumes.Set(ctx, req)
	return err
}

// followSettings takes over a backup's settings before its files are written, if the volume is to get them.
func (r *Receiver) followSettings(h *archive.Head) error {
	if h.Settings != nil && h.Settings.Require != "" { // it follows the files in any case
		if err := r.set(&api.SetVolumeRequest{Require: &h.Settings.Require, RequireMore: true}); err != nil {
			return err
		}
	}
	if !r.Settings || h.Settings == nil || reflect.DeepEqual(r.settings, h.Settings) {
		return nil
	}
	r.settings = h.Settings
	return r.setLayout(*h.Settings)
}

// CheckDestination refuses a destination that lacks the labels which a volume requires, or any volume for "".
// endpoint is the URL of a bucket's service, or empty.
func CheckDestination(ctx context.Context, c *api.Client, volume, destination, endpoint string) error {
	ctx, cancel := context.WithTimeout(ctx, volumeTimeout)
	defer cancel()
	_, err := c.Endorsed.Check(ctx, &api.CheckDestinationRequest{Volume: api.Text(volume), Destination: api.Text(destination), Endpoint: api.Text(endpoint)})
	return err
}
