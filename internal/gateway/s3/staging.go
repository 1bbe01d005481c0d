package s3

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/gateway/share"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

const (
	// stagingName is the directory in a share's root that has one directory of parts for each upload.
	// It belongs to root, because an uploader may have no right to the share's root, and exists only while needed.
	stagingName = sharefs.StagingName
	// manifestName is the attribute of an upload's directory that holds its manifest. Without it the upload is over.
	manifestName = "user.unum.s3.upload"

	// maxUploads bounds the unfinished uploads of a share. Each page of their listing reads them all.
	maxUploads = 10000
	// uploadLife is how long an upload lasts after its last part. It lets a paused transfer survive a holiday.
	uploadLife = 7 * 24 * time.Hour
	// sweepInterval is the time between searches for expired uploads. A search costs one lookup in an idle share.
	sweepInterval = 10 * time.Minute
)

// uploadIDForm matches the user's ID, the time of creation and a random number, in hexadecimal.
var uploadIDForm = regexp.MustCompile(`^[0-9a-f]{40}$`)

func userPrefix(uid uint32) string { return fmt.Sprintf("%08x", uid) }

// manifest is what CreateMultipartUpload asked for. Its JSON form is a stored format.
type manifest struct {
	Key          string            `json:"key"`
	Headers      map[string]string `json:"headers,omitempty"`
	Algorithm    string            `json:"algorithm,omitempty"`
	ChecksumType string            `json:"checksumType,omitempty"`
	ACL          string            `json:"acl,omitempty"`
}

// staging is the staging directory of a share, as root sees it.
type staging struct {
	bucket
	root, dir sharefs.File
}

// upload is an unfinished multipart upload.
type upload struct {
	manifest
	id  string
	dir sharefs.File
}

func (u upload) owner() *owner {
	uid, _ := strconv.ParseUint(u.id[:len(userPrefix(0))], 16, 32) // the ID has uploadIDForm
	return ownerOf(uint32(uid))
}

// openStaging returns errNoSuchUpload if the share has no staging directory and create is false.
func openStaging(ctx context.Context, e *share.Export, create bool) (staging, error) {
	s := staging{bucket: bucket{e, e.FS.As(inproc.Who{}).WithUmask(sharefs.UsualUmask)}}
	t, err := s.descend(ctx, nil)
	if err != nil {
		return s, err
	}
	s.root = t.last()
	s.dir, err = s.view.Lookup(ctx, s.root.ID, stagingName)
	if gone(err) && !create {
		return s, errNoSuchUpload
	} else if gone(err) {
		if s.dir, err = s.view.Mkdir(ctx, s.root.ID, stagingName, 0o700); errs.Has(err, errs.Exists) {
			s.dir, err = s.view.Lookup(ctx, s.root.ID, stagingName)
		}
	}
	if err == nil && (!s.dir.IsDir() || s.dir.Uid != 0 || s.dir.Mode&0o077 != 0) {
		err = conflict(stagingName, "must be a directory that only root can use. Remove it from the share")
	}
	return s, err
}

func (s staging) create(ctx context.Context, uid uint32, m manifest) (id string, err error) {
	if s.dir.Size >= maxUploads {
		return "", refuse(http.StatusForbidden, "TooManyUploads", "The share has %d unfinished uploads. Complete or abort some.", maxUploads)
	}
	var random [8]byte
	rand.Read(random[:])
	id = fmt.Sprintf("%s%016x%x", userPrefix(uid), clock.Wall().UnixNano(), random)
	dir, err := s.view.Mkdir(ctx, s.dir.ID, id, 0o700)
	if err != nil {
		return "", err
	}
	data, _ := json.Marshal(m) // its types cannot fail
	if err := s.view.SetXattr(ctx, dir.ID, manifestName, data); err != nil {
		return "", err
	}
	return id, s.view.Sync(ctx, dir.ID)
}

// load reads the manifest of the upload in dir.
func (s staging) load(ctx context.Context, id string, dir sharefs.File) (upload, error) {
	u := upload{id: id, dir: dir}
	data, err := s.view.GetXattr(ctx, dir.ID, manifestName)
	if gone(err) || errs.Has(err, errs.NoData) || err == nil && json.Unmarshal(data, &u.manifest) != nil {
		return u, errNoSuchUpload
	} else if err != nil {
		return u, err
	}
	u.Algorithm, err = parseAlgorithm(u.Algorithm)
	return u, err
}

// children returns the entries of dir whose names start with prefix and come after from.
func (s staging) children(ctx context.Context, dir sharefs.ID, prefix, from string, limit int) (list []child, err error) {
	err = s.view.Names(ctx, dir, max(prefix, from), true, func(name string, f sharefs.File) bool {
		if !strings.HasPrefix(name, prefix) {
			return false
		}
		list = append(list, child{name, f})
		return len(list) < limit
	})
	return list, err
}

// uploads returns the directories of the uploads whose IDs start with prefix.
func (s staging) uploads(ctx context.Context, prefix string) (dirs []child, err error) {
	all, err := s.children(ctx, s.dir.ID, prefix, "", 2*maxUploads) // concurrent creations may exceed maxUploads
	if gone(err) {
		return nil, nil
	}
	for _, c := range all {
		if c.file.IsDir() && uploadIDForm.MatchString(c.name) {
			dirs = append(dirs, c)
		}
	}
	return dirs, err
}

// discard ends an upload durably and frees its parts.
func (s staging) discard(ctx context.Context, id string, dir sharefs.File) error {
	if err := s.view.RemoveXattr(ctx, dir.ID, manifestName); err != nil && !gone(err) && !errs.Has(err, errs.NoData) {
		return err
	}
	for range maxAttempts { // parts that were on their way may still arrive
		parts, err := s.children(ctx, dir.ID, "", "", maxParts)
		for _, part := range parts {
			if err == nil || gone(err) {
				err = s.view.Unlink(ctx, dir.ID, part.name)
			}
		}
		if err == nil || gone(err) {
			err = s.view.Rmdir(ctx, s.dir.ID, id)
		}
		if err == nil || gone(err) {
			break
		} else if !errs.Has(err, errs.NotEmpty) {
			return err
		}
	}
	s.view.Rmdir(ctx, s.root.ID, stagingName) // fails while there are other uploads
	return s.sync(ctx, trail{s.root, s.dir, dir})
}

// expire discards the uploads of a share that have received no part since before.
func expire(ctx context.Context, e *share.Export, before time.Time) error {
	s, err := openStaging(ctx, e, false)
	if err == errNoSuchUpload {
		return nil
	} else if err != nil {
		return err
	}
	dirs, err := s.uploads(ctx, "")
	for _, d := range dirs {
		if d.file.Mtime < before.UnixNano() {
			err = errors.Join(err, s.discard(ctx, d.name, d.file))
		}
	}
	return err
}

// Sweep removes the abandoned multipart uploads of the endpoint's shares until ctx ends.
// Any number of nodes may run it at once.
func Sweep(ctx context.Context, e share.Endpoint) {
	for clock.Sleep(ctx, sweepInterval) {
		for _, export := range e.Exports() {
			if !export.S3 || export.ReadOnly {
				continue
			}
			if err := expire(ctx, export, clock.Wall().Add(-uploadLife)); err != nil && ctx.Err() == nil {
				e.Log.Warn("cannot remove abandoned S3 uploads", "share", export.Name, "err", err)
			}
		}
	}
}
