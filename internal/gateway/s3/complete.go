package s3

import (
	"context"
	"crypto/md5"
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"net/http"
	"strconv"
	"strings"

	"github.com/unum-os/unum/internal/gateway/httpfs"
	"github.com/unum-os/unum/internal/gateway/s3/sigv4"
)

type completeRequest struct {
	Part []struct {
		PartNumber int
		ETag       string
		Checksums  []element `xml:",any"`
	}
}

func invalidPart(number int, problem string) error {
	return refuse(http.StatusBadRequest, "InvalidPart", "Part %d %s.", number, problem)
}

// etag checks the form of the request, and returns the ETag of the object that it describes:
// the MD5 sum of the parts' sums, and their number.
func (r completeRequest) etag() (string, error) {
	if len(r.Part) == 0 {
		return "", malformedXML("it names no part")
	}
	sums, previous := md5.New(), 0
	for _, p := range r.Part {
		sum, err := hex.DecodeString(strings.Trim(p.ETag, `"`))
		switch {
		case p.PartNumber < 1 || p.PartNumber > maxParts || err != nil || len(sum) != md5.Size:
			return "", invalidPart(p.PartNumber, "has an invalid number or ETag")
		case p.PartNumber <= previous:
			return "", refuse(http.StatusBadRequest, "InvalidPartOrder", "The parts must be in ascending order.")
		}
		sums.Write(sum)
		previous = p.PartNumber
	}
	return fmt.Sprintf("%x-%d", sums.Sum(nil), len(r.Part)), nil
}

func (c *call) completeUpload(ctx context.Context) error {
	p, err := c.plainPayload() // the checksum headers describe the object
	if err != nil {
		return err
	}
	var request completeRequest
	if err := c.readXML(p, &request); err != nil {
		return err
	}
	etag, err := request.etag()
	if err != nil {
		return err
	}
	r, err := c.assemble(ctx, request, etag)
	if err != nil {
		// A client repeats the request if the response is lost, possibly through another node.
		s, openErr := c.bucket.open(ctx, c.key)
		if openErr != nil {
			return err
		}
		s.close()
		if r = s.record; r.Upload == "" || r.Upload != c.query.Get("uploadId") || r.ETag != etag {
			return err
		}
		if err := c.bucket.view.Sync(ctx, s.file.ID); err != nil {
			return err
		}
	}
	return c.reply("CompleteMultipartUploadResult", struct {
		Location, Bucket, Key, ETag string
		Checksum                    checksum
		ChecksumType                string `xml:",omitempty"`
	}{"https://" + c.r.Host + sigv4.EscapePath(c.r.URL.Path), c.bucket.Name, c.key.text, quoted(etag), r.Checksum, r.Checksum.kind()})
}

// assemble joins the parts, publishes the object and discards the upload.
func (c *call) assemble(ctx context.Context, request completeRequest, etag string) (r record, err error) {
	defer c.keepAlive(heartbeat)()
	s, u, err := c.openUpload(ctx)
	if err != nil {
		return r, err
	}
	parts, err := c.findParts(ctx, s, u, request)
	if err != nil {
		return r, err
	}
	if err := c.checkUploadOntoItself(ctx, parts, u.Headers); err != nil {
		return r, err
	}
	claimed, err := checksumIn(c.header)
	if err != nil {
		return r, err
	}
	if u.Algorithm == "" && claimed.Algorithm != "" {
		u.Algorithm, u.ChecksumType = claimed.Algorithm, claimed.kind()
	}
	if kind := c.header.Get("X-Amz-Checksum-Type"); kind != "" && u.Algorithm != "" && kind != u.ChecksumType {
		return r, badDigest("x-amz-checksum-type")
	}
	var withheld uint32
	for _, part := range parts {
		withheld |= part.Withheld
	}
	d, err := c.newObject(ctx, "", u.ACL, withheld)
	if err != nil {
		return r, err
	}
	defer d.upload.Abort()
	if d.md5 = nil; u.ChecksumType == fullObject {
		d.summer = newSummer(u.Algorithm)
	}
	for i, part := range parts {
		if err := s.appendPart(ctx, d, part); gone(err) {
			return r, invalidPart(request.Part[i].PartNumber, "has been replaced or removed")
		} else if err != nil {
			return r, err
		}
	}
	r = d.record(u.Headers)
	if r.ETag, r.Upload, r.PartSize = etag, u.id, commonSize(parts); u.ChecksumType == composite {
		r.Checksum = combine(u.Algorithm, parts)
	}
	// Clients may omit the number of parts.
	bare, _, _ := strings.Cut(r.Checksum.Value, "-")
	if claimed.Algorithm != "" && claimed != r.Checksum && claimed != (checksum{r.Checksum.Algorithm, bare}) {
		return r, badDigest(claimed.header())
	}
	if err := c.publish(ctx, d, r); err != nil {
		return r, err
	}
	if err := s.discard(ctx, u.id, u.dir); err != nil { // Sweep will
		c.warn("cannot remove the parts of a completed S3 upload", err)
	}
	return r, nil
}

// findParts returns the stored parts that the request names, if they are the ones that the client sent.
func (c *call) findParts(ctx context.Context, s staging, u upload, request completeRequest) (parts []object, err error) {
	var size uint64
	for _, p := range request.Part {
		var o object
		f, err := s.view.Lookup(ctx, u.dir.ID, partName(p.PartNumber))
		if err == nil {
			o, err = s.describe(ctx, f)
		}
		if gone(err) || err == nil && !strings.EqualFold(o.ETag, strings.Trim(p.ETag, `"`)) {
			return nil, invalidPart(p.PartNumber, "is missing or has another ETag")
		} else if err != nil {
			return nil, err
		}
		for _, e := range p.Checksums {
			if algorithm, ok := strings.CutPrefix(e.XMLName.Local, "Checksum"); ok && e.Text != "" && o.Checksum != (checksum{algorithm, e.Text}) {
				return nil, invalidPart(p.PartNumber, "has another checksum")
			}
		}
		parts, size = append(parts, o), size+o.Size
	}
	if claimed := c.header.Get("X-Amz-Mp-Object-Size"); claimed != "" && claimed != strconv.FormatUint(size, 10) {
		return nil, refuse(http.StatusBadRequest, "InvalidRequest", "The parts have %d bytes, which differs from x-amz-mp-object-size.", size)
	} else if size > maxObject {
		return nil, errTooLarge
	}
	return parts, nil
}

func (s staging) appendPart(ctx context.Context, d *draft, part object) error {
	open, err := s.view.Open(ctx, part.file.ID, true, false)
	if err != nil {
		return err
	}
	defer open.Close()
	content := source{object: part, open: open}
	_, err = httpfs.Copy(ctx, d, content.reader(ctx, content.whole()))
	return err
}

// combine returns the composite checksum of parts, or none if a part lacks a checksum of that algorithm.
func combine(algorithm string, parts []object) checksum {
	s := newSummer(algorithm)
	for _, part := range parts {
		raw, err := base64.StdEncoding.DecodeString(part.Checksum.Value)
		if err != nil || part.Checksum.Algorithm != algorithm {
			return checksum{}
		}
		s.add(raw)
	}
	return checksum{algorithm, fmt.Sprintf("%s-%d", s.sum().Value, len(parts))}
}
