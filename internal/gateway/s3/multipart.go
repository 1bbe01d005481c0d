package s3

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/unum-os/unum/internal/gateway/httpfs"
)

// maxParts is the highest part number. It is S3's limit.
const maxParts = 10000

// partName returns the name of a part's file. Names sort as the numbers do.
func partName(number int) string { return fmt.Sprintf("%05d", number) }

func (c *call) createUpload(ctx context.Context) (err error) {
	m := manifest{Key: c.key.text, ACL: c.writeACL(), ChecksumType: c.header.Get("X-Amz-Checksum-Type")}
	if m.Headers, err = c.headersToKeep(); err != nil {
		return err
	}
	if m.Algorithm, err = parseAlgorithm(c.header.Get("X-Amz-Checksum-Algorithm")); err != nil {
		return err
	}
	switch {
	case m.Algorithm == "" && m.ChecksumType != "":
		return invalid("x-amz-checksum-type needs x-amz-checksum-algorithm.")
	case m.Algorithm == "CRC64NVME":
		m.ChecksumType = cmp.Or(m.ChecksumType, fullObject)
	case m.Algorithm != "":
		m.ChecksumType = cmp.Or(m.ChecksumType, composite)
	}
	if _, err := c.checkTarget(ctx); err != nil {
		return err
	}
	var id string
	err = retry(func() error {
		s, err := openStaging(ctx, c.bucket.Export, true)
		if err == nil {
			id, err = s.create(ctx, c.user.Who.UID, m)
		}
		return err
	})
	if err != nil {
		return err
	}
	if m.Algorithm != "" {
		c.w.Header().Set("X-Amz-Checksum-Algorithm", m.Algorithm)
		c.w.Header().Set("X-Amz-Checksum-Type", m.ChecksumType)
	}
	return c.reply("InitiateMultipartUploadResult", struct{ Bucket, Key, UploadId string }{c.bucket.Name, c.key.text, id})
}

// ownUploads returns the prefix of the IDs of the uploads that the user may see. Root sees all.
func (c *call) ownUploads() string {
	if c.user.Who.UID == 0 {
		return ""
	}
	return userPrefix(c.user.Who.UID)
}

// openUpload finds the upload that the request names.
func (c *call) openUpload(ctx context.Context) (s staging, u upload, err error) {
	id := c.query.Get("uploadId")
	if !uploadIDForm.MatchString(id) || !strings.HasPrefix(id, c.ownUploads()) {
		return s, u, errNoSuchUpload
	}
	if s, err = openStaging(ctx, c.bucket.Export, false); err != nil {
		return s, u, err
	}
	dir, err := s.view.Lookup(ctx, s.dir.ID, id)
	if err == nil {
		u, err = s.load(ctx, id, dir)
	}
	if gone(err) || err == nil && u.Key != c.key.text {
		err = errNoSuchUpload
	}
	return s, u, err
}

// partOrigin has the fields of a record that describe the source of a copied part.
type partOrigin struct {
	withheld uint32
	ownEnd   uint64
}

// storePart stores the part that fill writes. A failed attempt leaves an earlier part of that number.
func (c *call) storePart(ctx context.Context, algorithm string, origin partOrigin, fill func(*draft) error) (r record, err error) {
	number, err := c.partNumber()
	if err != nil {
		return r, err
	}
	s, u, err := c.openUpload(ctx)
	if err != nil {
		return r, err
	}
	if algorithm != "" && u.Algorithm != "" && algorithm != u.Algorithm {
		return r, refuse(http.StatusBadRequest, "InvalidRequest", "The upload uses %s checksums, not %s.", u.Algorithm, algorithm)
	}
	defer func() {
		if gone(err) {
			err = errNoSuchUpload
		}
	}()
	d, err := s.newDraft(ctx, u.dir, cmp.Or(algorithm, u.Algorithm), 0)
	if err != nil {
		return r, err
	}
	defer d.upload.Abort()
	if err := fill(d); err != nil {
		return r, err
	}
	r = d.record(nil)
	r.Withheld, r.OwnEnd = origin.withheld, origin.ownEnd
	if err := d.finish(ctx, r); err != nil {
		return r, err
	}
	_, err = d.upload.Commit(ctx, partName(number), nil)
	return r, err
}

func (c *call) putPart(ctx context.Context) error {
	p, err := c.payload()
	if err != nil {
		return err
	}
	if err := p.checkSize(); err != nil {
		return err
	}
	return c.acknowledge(c.storePart(ctx, p.checksum.Algorithm, partOrigin{}, func(d *draft) error { return d.receive(ctx, p) }))
}

func (c *call) copyPart(ctx context.Context) error {
	s, err := c.openSource(ctx)
	if err != nil {
		return err
	}
	defer s.close()
	own, err := c.copiesOntoItself(ctx, s) // only the complete upload shows whether the object changes
	if err != nil {
		return err
	}
	part := s.whole()
	if header := c.header.Get("X-Amz-Copy-Source-Range"); header != "" {
		// Unlike Range, this header must state both ends, and both must lie in the object.
		if part, _ = parseRange(header, int64(s.Size)); header != fmt.Sprintf("bytes=%d-%d", part.start, part.end-1) {
			return invalid("x-amz-copy-source-range must have the form bytes=FIRST-LAST, within the source's %d bytes.", s.Size)
		}
	}
	if part.end-part.start > maxObject {
		return errTooLarge
	}
	origin := partOrigin{withheld: s.withheld}
	if own {
		origin.ownEnd = uint64(part.end)
	}
	r, err := func() (record, error) {
		defer c.keepAlive(heartbeat)()
		return c.storePart(ctx, "", origin, func(d *draft) error {
			_, err := httpfs.Copy(ctx, d, s.reader(ctx, part))
			return err
		})
	}()
	if err != nil {
		return err
	}
	return c.reply("CopyPartResult", copied(r))
}

func (c *call) abortUpload(ctx context.Context) error {
	s, u, err := c.openUpload(ctx)
	if err == nil {
		err = s.discard(ctx, u.id, u.dir)
	}
	if err == nil {
		c.w.WriteHeader(http.StatusNoContent)
	}
	return err
}

func (c *call) listParts(ctx context.Context) (err error) {
	type part struct {
		PartNumber         int
		LastModified, ETag string
		Size               uint64
		Checksum           checksum
	}
	result := struct {
		Bucket, Key, UploadId, StorageClass              string
		ChecksumAlgorithm, ChecksumType                  string `xml:",omitempty"`
		PartNumberMarker, NextPartNumberMarker, MaxParts int
		IsTruncated                                      bool
		Initiator, Owner                                 *owner
		Part                                             []part
	}{Bucket: c.bucket.Name, Key: c.key.text, StorageClass: "STANDARD"}
	if result.MaxParts, err = c.number("max-parts", maxPage, maxPage); err != nil {
		return err
	}
	if result.PartNumberMarker, err = c.number("part-number-marker", 0, maxParts); err != nil {
		return err
	}
	s, u, err := c.openUpload(ctx)
	if err != nil {
		return err
	}
	result.UploadId, result.ChecksumAlgorithm, result.ChecksumType = u.id, u.Algorithm, u.ChecksumType
	result.Initiator, result.Owner = u.owner(), u.owner()
	files, err := s.children(ctx, u.dir.ID, "", partName(result.PartNumberMarker), result.MaxParts+1)
	if err != nil {
		return err
	}
	for _, f := range files {
		number, err := strconv.Atoi(f.name)
		if err != nil {
			continue
		}
		if len(result.Part) == result.MaxParts {
			result.IsTruncated = result.MaxParts > 0
			break
		}
		o, err := s.describe(ctx, f.file)
		if err != nil {
			return err
		}
		result.Part = append(result.Part, part{number, timestamp(o.Mtime), quoted(o.etag()), o.Size, o.Checksum})
		result.NextPartNumberMarker = number
	}
	return c.reply("ListPartsResult", result)
}

// uploadsByKey returns the user's uploads whose keys have a prefix, by key and then by ID.
func (c *call) uploadsByKey(ctx context.Context, prefix string) (list []upload, err error) {
	s, err := openStaging(ctx, c.bucket.Export, false)
	if err == errNoSuchUpload {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	dirs, err := s.uploads(ctx, c.ownUploads())
	for _, d := range dirs {
		if u, err := s.load(ctx, d.name, d.file); err == nil && strings.HasPrefix(u.Key, prefix) {
			u.Headers = nil // they may be large
			list = append(list, u)
		} else if err != nil && err != errNoSuchUpload {
			return nil, err
		}
	}
	slices.SortStableFunc(list, func(a, b upload) int { return strings.Compare(a.Key, b.Key) })
	return list, err
}

func (c *call) listUploads(ctx context.Context) (err error) {
	type item struct {
		Key, UploadId, Initiated, StorageClass string
		Initiator, Owner                       *owner
	}
	e := c.keyEncoder()
	prefix, delimiter := c.query.Get("prefix"), c.query.Get("delimiter")
	afterKey, afterID := c.query.Get("key-marker"), c.query.Get("upload-id-marker")
	result := struct {
		Bucket, Prefix, KeyMarker, UploadIdMarker, NextKeyMarker, NextUploadIdMarker string
		Delimiter, EncodingType                                                      string `xml:",omitempty"`
		MaxUploads                                                                   int
		IsTruncated                                                                  bool
		Upload                                                                       []item
		CommonPrefixes                                                               []commonPrefix
	}{Bucket: c.bucket.Name, Prefix: e.encode(prefix), Delimiter: e.encode(delimiter), EncodingType: e.kind,
		KeyMarker: e.encode(afterKey), UploadIdMarker: afterID}
	if result.MaxUploads, err = c.number("max-uploads", maxPage, maxPage); err != nil {
		return err
	}
	uploads, err := c.uploadsByKey(ctx, prefix)
	if err != nil {
		return err
	}
	for _, u := range uploads {
		group := groupOf(u.Key, prefix, delimiter)
		key := cmp.Or(group, u.Key)
		if key < afterKey || key == afterKey && (group != "" || afterID == "" || u.id <= afterID) {
			continue
		}
		if len(result.Upload)+len(result.CommonPrefixes) == result.MaxUploads {
			result.IsTruncated = result.MaxUploads > 0
			break
		}
		if afterKey, afterID = key, u.id; group != "" {
			result.CommonPrefixes = append(result.CommonPrefixes, commonPrefix{e.encode(group)})
		} else {
			result.Upload = append(result.Upload, item{e.encode(key), u.id, timestamp(u.dir.Btime), "STANDARD", u.owner(), u.owner()})
		}
	}
	if result.IsTruncated {
		result.NextKeyMarker, result.NextUploadIdMarker = e.encode(afterKey), afterID
	}
	if e.err != nil {
		return e.err
	}
	return c.reply("ListMultipartUploadsResult", result)
}
