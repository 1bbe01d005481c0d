package s3

import (
	"bytes"
	"cmp"
	"crypto/md5"
	"encoding/base64"
	"encoding/xml"
	"io"
	"net/http"
	"strings"

	"github.com/unum-os/unum/internal/gateway/s3/sigv4"
)

const (
	// maxObject is the size in bytes of the largest object or part that a client can write. It is S3's limit.
	maxObject = 5 << 40
	// maxXML bounds the bytes of an XML request. It holds 1,000 escaped keys or 10,000 parts.
	maxXML = 8 << 20
	// maxXMLTags bounds the tags and attributes of an XML request, and with them the decoder's memory.
	maxXMLTags = 20 * maxParts
)

var errTooLarge = refuse(http.StatusBadRequest, "EntityTooLarge", "An object can have at most %d bytes.", int64(maxObject))

// payload is a request's body and the digests that the client claims for it.
type payload struct {
	*sigv4.Body
	md5      []byte   // nil if not claimed
	checksum checksum // its value may come in the trailer
}

// payload returns the body of a request whose checksum headers describe that body.
func (c *call) payload() (p payload, err error) {
	if p, err = c.plainPayload(); err != nil {
		return p, err
	}
	if p.checksum, err = checksumIn(c.header); err != nil {
		return p, err
	}
	if p.TrailerName != "" {
		algorithm, ok := strings.CutPrefix(p.TrailerName, checksumPrefix)
		if !ok || algorithm == "" {
			return p, unsupported("The trailer %q is not supported.", p.TrailerName)
		} else if p.checksum.Algorithm != "" {
			return p, errTwoChecksums
		}
		if p.checksum.Algorithm, err = parseAlgorithm(algorithm); err != nil {
			return p, err
		}
	}
	announced, err := parseAlgorithm(c.header.Get("X-Amz-Sdk-Checksum-Algorithm"))
	if err == nil && announced != "" && announced != p.checksum.Algorithm {
		err = refuse(http.StatusBadRequest, "InvalidRequest", "The request announces a %s checksum, but has none.", announced)
	}
	return p, err
}

// plainPayload is like payload, but ignores checksum headers.
func (c *call) plainPayload() (p payload, err error) {
	if p.Body, err = c.signature.Body(); err != nil {
		return p, err
	}
	if values := c.header.Values("Content-Md5"); values != nil {
		if p.md5, err = base64.StdEncoding.DecodeString(strings.Join(values, ",")); err != nil || len(p.md5) != md5.Size {
			return p, refuse(http.StatusBadRequest, "InvalidDigest", "Content-MD5 must be an MD5 sum in base64.")
		}
	}
	// net/http omits this for an empty body, and some versions of botocore then misread the next response.
	if c.r.ContentLength == 0 && strings.EqualFold(c.header.Get("Expect"), "100-continue") {
		c.w.WriteHeader(http.StatusContinue)
	}
	return p, nil
}

// checkSize refuses content whose length is unknown or too large.
func (p payload) checkSize() error {
	if p.Size < 0 {
		return refuse(http.StatusLengthRequired, "MissingContentLength", "The request needs a Content-Length header.")
	} else if p.Size > maxObject {
		return errTooLarge
	}
	return nil
}

// verify compares the client's digests with those of the body, which must have been read to its end.
func (p payload) verify(md5 []byte, sum checksum) error {
	if p.md5 != nil && !bytes.Equal(p.md5, md5) {
		return badDigest("Content-MD5")
	}
	if p.checksum.Algorithm != "" && sum != (checksum{p.checksum.Algorithm, cmp.Or(p.Trailer, p.checksum.Value)}) {
		return badDigest(p.checksum.header())
	}
	return nil
}

// readAll returns a verified body of at most limit bytes.
func (p payload) readAll(limit int64) (data []byte, err error) {
	if p.Size <= limit {
		if data, err = io.ReadAll(io.LimitReader(p, limit+1)); err != nil {
			return nil, err
		}
	}
	if p.Size > limit || int64(len(data)) > limit {
		return nil, refuse(http.StatusBadRequest, "MaxMessageLengthExceeded", "The body has more than %d bytes.", limit)
	}
	digest, s := md5.Sum(data), newSummer(p.checksum.Algorithm)
	s.add(data)
	return data, p.verify(digest[:], s.sum())
}

// element is any XML element.
type element struct {
	XMLName xml.Name
	Text    string `xml:",chardata"`
}

// readXML decodes the verified body. An empty body leaves request as it is.
func (c *call) readXML(p payload, request any) error {
	if p.Size <= maxXML { // readAll refuses a longer body unread
		n := xmlMemory(p.Size)
		if err := c.budget.reserve(c.user.Who.UID, n); err != nil {
			return err
		}
		c.reserved += n
	}
	data, err := p.readAll(maxXML)
	if err != nil || len(data) == 0 {
		return err
	}
	return decodeXML(data, request)
}

func decodeXML(data []byte, request any) error {
	if bytes.Count(data, []byte("<"))+bytes.Count(data, []byte("=")) > maxXMLTags {
		return malformedXML("it has too many elements")
	}
	if err := xml.Unmarshal(data, request); err != nil {
		return malformedXML(err.Error())
	}
	return nil
}

func malformedXML(why string) error {
	return refuse(http.StatusBadRequest, "MalformedXML", "The XML of the request is not valid: %.200s.", why)
}
