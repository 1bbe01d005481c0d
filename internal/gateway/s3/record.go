package s3

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"time"
	"unicode/utf8"

	"golang.org/x/net/http/httpguts"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

const (
	recordName = "user.unum.s3"
	// keptHeaders lists the headers that a client stores with an object.
	keptHeaders = "cache-control content-disposition content-encoding content-language content-type expires x-amz-meta-*"
	emptyMD5    = "d41d8cd98f00b204e9800998ecf8427e"

	// maxHeaderBytes bounds the names and values of an object's stored headers. It is S3's limit.
	maxHeaderBytes = 8 << 10
	// minSealSlack is how long after a seal the file may change unnoticed, if its size and mtime are kept.
	// It must cover the call that writes the seal, and grows to maxSealSlack while it does not.
	minSealSlack = 4 * time.Millisecond
	// maxSealSlack is the slack after which seal gives up, and the object loses its MD5 ETag.
	maxSealSlack = 20 * time.Second
)

// record is what the gateway knows about a file or directory. Its JSON form is a stored format.
// Whoever can write the file can write its record, so a record that was read is not trusted.
type record struct {
	// Size and Mtime identify the content that the other fields describe.
	Size  uint64 `json:"size,omitempty"`
	Mtime int64  `json:"mtime,omitempty"`
	// Sealed is an upper bound of the file's ctime, or 0. A program can restore Mtime after a write, but not ctime.
	Sealed   int64             `json:"sealed,omitempty"`
	ETag     string            `json:"etag,omitempty"`
	Checksum checksum          `json:"checksum,omitzero"`
	Headers  map[string]string `json:"headers,omitempty"`  // by lower-case name
	Upload   string            `json:"upload,omitempty"`   // the multipart upload that made the file
	PartSize uint64            `json:"partSize,omitempty"` // see commonSize
	Withheld uint32            `json:"withheld,omitempty"` // of a copied part; see bucket.withheld
	OwnEnd   uint64            `json:"ownEnd,omitempty"`   // of a part copied from its upload's own key: where it ended there
	Implied  string            `json:"implied,omitempty"`  // an implied directory's original mode and owner
	OwnCopy  int64             `json:"ownCopy,omitempty"`  // when a client that may be moving the object copied it onto itself
}

// implied returns the record that makes dir an implied directory, for as long as its mode and owner stay.
func implied(dir sharefs.File) record {
	return record{Implied: fmt.Sprintf("%o %d:%d", dir.Mode&0o7777, dir.Uid, dir.Gid)}
}

// describes reports whether f still has the record's content, judging by its size and mtime.
func (r record) describes(f sharefs.File) bool {
	return r.Size == f.Size && onlyTouched(r.Mtime, f.Mtime)
}

func (r record) encode() []byte {
	data, _ := json.Marshal(r) // its types cannot fail
	return data
}

var etagForm = regexp.MustCompile(`^[0-9a-f]{32}(-[0-9]+)?$`)

// decodeRecord drops what is not well-formed.
func decodeRecord(data []byte) (r record) {
	if json.Unmarshal(data, &r) != nil {
		return record{}
	}
	if !etagForm.MatchString(r.ETag) {
		r.ETag = ""
	}
	if algorithms[r.Checksum.Algorithm] == nil || !httpguts.ValidHeaderFieldValue(r.Checksum.Value) {
		r.Checksum = checksum{}
	}
	for name, value := range r.Headers {
		if !listed(keptHeaders, name) || !validHeader(name, value) {
			delete(r.Headers, name)
		}
	}
	return r
}

func validHeader(name, value string) bool {
	return httpguts.ValidHeaderFieldName(name) && httpguts.ValidHeaderFieldValue(value) && utf8.ValidString(value)
}

// readRecord returns the zero record for a file that has none, or that the user may not read.
func (b bucket) readRecord(ctx context.Context, id sharefs.ID) (record, error) {
	data, err := b.view.GetXattr(ctx, id, recordName)
	if errs.Has(err, errs.NoData) || errs.Has(err, errs.Permission) {
		return record{}, nil
	}
	return decodeRecord(data), err
}

// object is a file or directory, with the part of its record that still holds.
type object struct {
	file sharefs.File
	record
}

// exists reports whether o has a key of its own. A directory does if a client has put it, or if it is empty.
func (o object) exists() bool { return !o.file.IsDir() || o.file.Size == 0 || o.ETag != "" }

// etag returns the ETag without quotes. Without a valid record it derives one from the file's version.
// That one has a hyphen and the wrong length, so that no client compares it with an MD5 sum.
func (o object) etag() string {
	if o.file.IsDir() {
		return emptyMD5
	} else if o.ETag != "" {
		return o.ETag
	}
	sum := sha256.Sum256(fmt.Append(nil, uint64(o.file.ID.Inode), o.file.ID.Snapshot, o.file.Change(), o.file.Size))
	return fmt.Sprintf("%x-1", sum[:10])
}

// describe reads the record of a file or directory.
func (b bucket) describe(ctx context.Context, f sharefs.File) (object, error) {
	r, err := b.readRecord(ctx, f.ID)
	switch {
	case f.IsDir():
		r.Size = 0
	case !r.describes(f):
		// Clients keep times and checksums in the metadata, so only the type outlives a change.
		stale := r
		r = record{Size: f.Size, Mtime: f.Mtime}
		if kind := stale.Headers["content-type"]; kind != "" {
			r.Headers = map[string]string{"content-type": kind}
		}
	case r.Sealed != 0 && f.Ctime > r.Sealed:
		r.ETag, r.Checksum = "", checksum{}
	}
	return object{f, r}, err
}

// seal stores a file's record with a bound on its ctime. Storing it moves the ctime, so the bound is a guess.
func (b bucket) seal(ctx context.Context, f sharefs.File, r record) (sharefs.File, error) {
	for slack := minSealSlack; slack < maxSealSlack; slack *= 8 {
		r.Sealed = max(clock.Cluster().UnixNano(), f.Ctime) + int64(slack)
		err := b.view.SetXattr(ctx, f.ID, recordName, r.encode())
		if err == nil {
			f, err = b.view.Stat(ctx, f.ID)
		}
		if err != nil || f.Ctime <= r.Sealed {
			return f, err
		}
	}
	return f, nil
}

// headersToKeep returns the request's headers that belong to the object.
func (c *call) headersToKeep() (map[string]string, error) {
	kept, size := map[string]string{}, 0
	for name, values := range c.header {
		name, value := strings.ToLower(name), strings.Join(values, ",")
		if name == "content-encoding" {
			value = withoutFraming(value)
		}
		if !listed(keptHeaders, name) || value == "" && !strings.HasPrefix(name, "x-amz-meta-") {
			continue
		}
		if !validHeader(name, value) {
			return nil, invalid("The header %q must be UTF-8 without control characters.", name)
		}
		kept[name] = value
		size += len(name) + len(value)
	}
	if size > maxHeaderBytes {
		return nil, refuse(http.StatusBadRequest, "MetadataTooLarge", "The metadata has more than %d bytes.", maxHeaderBytes)
	}
	return kept, nil
}

// withoutFraming removes aws-chunked, which describes the request and not the object, from a list of encodings.
func withoutFraming(encodings string) string {
	var kept []string
	for e := range strings.SplitSeq(encodings, ",") {
		if e = strings.TrimSpace(e); e != "" && e != "aws-chunked" {
			kept = append(kept, e)
		}
	}
	return strings.Join(kept, ", ")
}
