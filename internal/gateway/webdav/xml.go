package webdav

import (
	"bytes"
	"encoding/xml"
	"io"
	"net/http"
	"strings"

	"github.com/unum-os/unum/internal/base/textfile"
)

const (
	maxXML         = 256 << 10 // bytes of an XML body
	maxXMLDepth    = 32        // nesting of its elements
	maxXMLElements = 1024      // elements in it
	maxNamespace   = 1024      // bytes of a namespace's name, which a response repeats for each element
)

// A document is a well-formed XML body, or an empty one.
type document struct {
	text     []byte
	elements map[xml.Name]bool
}

func readXML(body io.Reader) (document, error) {
	text, err := io.ReadAll(io.LimitReader(body, maxXML+1))
	if err != nil {
		return document{}, err
	}
	if len(text) > maxXML {
		return document{}, refuse(http.StatusRequestEntityTooLarge, "the XML body is longer than %d bytes", maxXML)
	}
	return parseXML(bytes.TrimSpace(textfile.Decode(text)))
}

// parseXML checks what the library's decoder does not: the limits, document type declarations, and prefixes that
// are bound to nothing.
func parseXML(text []byte) (document, error) {
	doc := document{text, map[xml.Name]bool{}}
	decoder := xml.NewDecoder(bytes.NewReader(text))
	for depth, count := 0, 0; ; {
		token, err := decoder.Token()
		if err == io.EOF {
			return doc, nil
		} else if err != nil {
			return doc, refuse(http.StatusBadRequest, "%v", err)
		}
		switch t := token.(type) {
		case xml.Directive:
			return doc, refuse(http.StatusBadRequest, "the XML body cannot have a document type declaration")
		case xml.EndElement:
			depth--
		case xml.StartElement:
			if depth == 0 && count > 0 {
				return doc, refuse(http.StatusBadRequest, "the XML body has a second root")
			}
			if depth, count = depth+1, count+1; depth > maxXMLDepth || count > maxXMLElements || len(t.Name.Space) > maxNamespace {
				return doc, refuse(http.StatusRequestEntityTooLarge, "the XML body can have %d elements in %d levels, and namespaces of %d bytes", maxXMLElements, maxXMLDepth, maxNamespace)
			}
			for _, a := range t.Attr {
				if a.Name.Space == "xmlns" && a.Value == "" {
					return doc, refuse(http.StatusBadRequest, "the prefix %q has an empty namespace", a.Name.Local)
				}
			}
			doc.elements[t.Name] = true
		}
	}
}

func escape(s string) string {
	var b strings.Builder
	xml.EscapeText(&b, []byte(s))
	return b.String()
}
