package s3

import (
	"crypto/sha1"
	"crypto/sha256"
	"encoding/base64"
	"encoding/xml"
	"hash"
	"hash/crc32"
	"hash/crc64"
	"net/http"
	"strings"
	"sync"
)

// The values of x-amz-checksum-type.
const (
	fullObject = "FULL_OBJECT" // the checksum of the content
	composite  = "COMPOSITE"   // the checksum of the parts' checksums, followed by a hyphen and their number
)

const checksumPrefix = "x-amz-checksum-"

// nvmeTable is the table of CRC-64/NVME.
var nvmeTable = sync.OnceValue(func() *crc64.Table { return crc64.MakeTable(0x9a6c9329ac4bc9b5) })

var algorithms = map[string]func() hash.Hash{
	"CRC32":     func() hash.Hash { return crc32.NewIEEE() },
	"CRC32C":    func() hash.Hash { return crc32.New(crc32.MakeTable(crc32.Castagnoli)) },
	"CRC64NVME": func() hash.Hash { return crc64.New(nvmeTable()) },
	"SHA1":      sha1.New,
	"SHA256":    sha256.New,
}

// checksum is the value of an x-amz-checksum header. The zero value means none.
type checksum struct {
	Algorithm string `json:"algorithm"`
	Value     string `json:"value"` // in base64
}

func (s checksum) header() string { return checksumPrefix + strings.ToLower(s.Algorithm) }

func (s checksum) kind() string {
	if s.Algorithm == "" {
		return ""
	} else if strings.Contains(s.Value, "-") {
		return composite
	}
	return fullObject
}

func (s checksum) setIn(h http.Header) {
	if s.Algorithm != "" {
		h.Set(s.header(), s.Value)
	}
}

// MarshalXML writes an element such as ChecksumCRC32, or nothing.
func (s checksum) MarshalXML(e *xml.Encoder, _ xml.StartElement) error {
	if s.Algorithm == "" {
		return nil
	}
	return e.EncodeElement(s.Value, xml.StartElement{Name: xml.Name{Local: "Checksum" + s.Algorithm}})
}

// parseAlgorithm returns an algorithm's name in upper case. The name may be empty.
func parseAlgorithm(name string) (string, error) {
	upper := strings.ToUpper(name)
	if name != "" && algorithms[upper] == nil {
		return "", unsupported("The checksum algorithm %q is not supported.", name)
	}
	return upper, nil
}

var errTwoChecksums = refuse(http.StatusBadRequest, "InvalidRequest", "The request names more than one checksum algorithm.")

// checksumIn returns the checksum among a request's headers.
func checksumIn(h http.Header) (found checksum, err error) {
	for algorithm := range algorithms {
		if values := h.Values(checksumPrefix + algorithm); values != nil {
			if found.Algorithm != "" {
				return checksum{}, errTwoChecksums
			}
			found = checksum{algorithm, strings.Join(values, ",")}
		}
	}
	return found, nil
}

// summer computes a checksum. With the empty algorithm it computes none.
type summer struct {
	algorithm string
	hash      hash.Hash
}

func newSummer(algorithm string) summer {
	if algorithm == "" {
		return summer{}
	}
	return summer{algorithm, algorithms[algorithm]()}
}

func (s summer) add(p []byte) {
	if s.hash != nil {
		s.hash.Write(p)
	}
}

func (s summer) sum() checksum {
	if s.hash == nil {
		return checksum{}
	}
	return checksum{s.algorithm, base64.StdEncoding.EncodeToString(s.hash.Sum(nil))}
}

func badDigest(what string) error {
	return refuse(http.StatusBadRequest, "BadDigest", "The content does not match %s.", what)
}
