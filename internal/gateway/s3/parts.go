package s3

import (
	"context"
	"net/http"
	"strings"
)

// commonSize returns the size of all parts but the last, which may be shorter, or 0 if they have none.
func commonSize(parts []object) uint64 {
	size := parts[0].Size
	for i, p := range parts {
		if p.Size == 0 || p.Size > size || p.Size < size && i < len(parts)-1 {
			return 0
		}
	}
	return size
}

// partCount returns the number of parts in which a client can read the object.
func (o object) partCount() int {
	if o.PartSize == 0 || o.PartSize >= o.Size || (o.Size-1)/o.PartSize >= maxParts {
		return 1
	}
	return int((o.Size-1)/o.PartSize) + 1
}

func (c *call) partNumber() (int, error) {
	number, err := c.number("partNumber", 0, maxParts+1)
	if err != nil || number < 1 || number > maxParts {
		return 0, invalid("partNumber must be between 1 and %d.", maxParts)
	}
	return number, nil
}

// requestedPart returns the bytes that partNumber asks for.
func (c *call) requestedPart(s source) (span, error) {
	switch number, err := c.partNumber(); {
	case err != nil:
		return span{}, err
	case c.header.Get("Range") != "":
		return span{}, refuse(http.StatusBadRequest, "InvalidRequest", "A request cannot have both Range and partNumber.")
	case number > s.partCount():
		return span{}, refuse(http.StatusRequestedRangeNotSatisfiable, "InvalidPartNumber", "The object's last part is %d.", s.partCount())
	case s.partCount() == 1:
		return s.whole(), nil
	default:
		start := uint64(number-1) * s.PartSize
		return span{int64(start), int64(min(start+s.PartSize, s.Size))}, nil
	}
}

// getAttributes serves GetObjectAttributes.
func (c *call) getAttributes(ctx context.Context) error {
	s, err := c.bucket.open(ctx, c.key)
	if err != nil {
		return err
	}
	s.close()
	if s.evaluate(c.header, "") == http.StatusPreconditionFailed {
		return errPrecondition
	}
	type sum struct {
		Checksum     checksum
		ChecksumType string
	}
	var result struct {
		ETag, StorageClass string `xml:",omitempty"`
		Checksum           *sum
		ObjectParts        *struct{ PartsCount int }
		ObjectSize         *uint64
	}
	for name := range strings.SplitSeq(strings.Join(c.header.Values("X-Amz-Object-Attributes"), ","), ",") {
		switch name = strings.TrimSpace(name); {
		case name == "ETag":
			result.ETag = s.etag()
		case name == "StorageClass":
			result.StorageClass = "STANDARD"
		case name == "ObjectSize":
			result.ObjectSize = &s.Size
		case name == "ObjectParts" && s.PartSize != 0:
			result.ObjectParts = &struct{ PartsCount int }{s.partCount()}
		case name == "Checksum" && s.Checksum.Algorithm != "":
			bare, _, _ := strings.Cut(s.Checksum.Value, "-")
			result.Checksum = &sum{checksum{s.Checksum.Algorithm, bare}, s.Checksum.kind()}
		}
	}
	c.w.Header().Set("Last-Modified", s.lastModified())
	return c.reply("GetObjectAttributesResponse", result)
}
