// Package textfile turns text into UTF-8 without a byte-order mark. Windows editors and shells write such a mark, and
// often UTF-16. Input without a mark stays as it is.
package textfile

import (
	"io"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// NewReader returns the text of r. It returns nothing until r has given three bytes or has ended.
func NewReader(r io.Reader) io.Reader {
	return transform.NewReader(r, unicode.BOMOverride(transform.Nop))
}

// Decode is NewReader for text in memory. It returns a copy.
func Decode[Text ~string | ~[]byte](text Text) Text {
	b, _, _ := transform.Bytes(unicode.BOMOverride(transform.Nop), []byte(text)) // malformed UTF-16 becomes U+FFFD, so it cannot fail
	return Text(b)
}
