package webdav

import (
	"encoding/xml"
	"fmt"
	"net/http/httptest"
	"strings"
	"syscall"
	"testing"

	dav "golang.org/x/net/webdav"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

func update(body string) string {
	return `<D:propertyupdate xmlns:D="DAV:" xmlns:x="urn:x">` + body + `</D:propertyupdate>`
}

func setProperty(name, value string) string {
	return update(fmt.Sprintf(`<D:set><D:prop><x:%s>%s</x:%[1]s></D:prop></D:set>`, name, value))
}

func (c client) shows(path, text string, want bool) {
	c.t.Helper()
	body := c.want(207, "PROPFIND", path, "", "Depth: 0").body
	if _, err := parseXML([]byte(body)); err != nil || strings.Contains(body, text) != want {
		c.t.Fatalf("%s: want %q: %v; got %s, %v", path, text, want, body, err)
	}
}

func TestDeadProperties(t *testing.T) {
	r := newRig(t)
	r.ana.want(201, "PUT", "/s/f", "")
	r.ana.want(207, "PROPPATCH", "/s/f", setProperty("colour", "a &lt; b"))
	r.ana2.want(204, "PUT", "/s/f", "new")
	r.ana2.want(201, "COPY", "/s/f", "", "Destination: /s/g")
	r.ana.shows("/s/g", "a &lt; b", true)
	r.ana.want(207, "PROPPATCH", "/s/g", update(`<D:remove><D:prop><x:colour/></D:prop></D:remove>`))
	r.ana2.shows("/s/g", "colour", false)

	var many string
	for i := range maxProperties {
		many += fmt.Sprintf("<x:p%d/>", i)
	}
	for props, status := range map[string]string{
		"<D:getetag/>": "403", "<D:quota-used-bytes/>": "403", many: "507", "<x:big>" + strings.Repeat("x", maxProperty) + "</x:big>": "507",
	} {
		body := r.ana.want(207, "PROPPATCH", "/s/g", update(`<D:set><D:prop><x:innocent/>`+props+`</D:prop></D:set>`)).body
		if !strings.Contains(body, "HTTP/1.1 "+status) || !strings.Contains(body, "HTTP/1.1 424") {
			t.Errorf("%.30s: %.500s", props, body)
		}
		r.ana.shows("/s/g", "innocent", false)
	}

	for _, s := range []storedProperty{{Local: "forged", XML: []byte("</forged><forged>")}, {Local: "forged><b"}, {Local: "forged", XML: []byte("<a>")}} {
		r.must(r.local.SetXattr(t.Context(), r.file("g").ID, propertyPrefix+"0", wire.MustMarshal(s)))
		r.ana.shows("/s/g", "forged", false)
	}
}

func TestBadXML(t *testing.T) {
	r := newRig(t)
	r.ana.want(403, "PROPFIND", "/s/", "")
	r.ana.want(403, "PROPFIND", "/s/", "", "Depth: infinity")
	for body, status := range map[string]int{
		`<propfind xmlns="DAV:"><allprop/>`:                       400,
		`<!DOCTYPE a [<!ENTITY b "c">]><a/>`:                      400,
		`<propfind xmlns="DAV:" xmlns:a=""><allprop/></propfind>`: 400,
		`<other/>`:                           400,
		strings.Repeat("<a>", maxXMLDepth+1): 413,
		"<a>" + strings.Repeat("<b/>", maxXMLElements) + "</a>": 413,
		"<a>" + strings.Repeat("x", maxXML) + "</a>":            413,
	} {
		for _, method := range []string{"PROPFIND", "PROPPATCH", "LOCK"} {
			r.ana.want(status, method, "/s/", body, "Depth: 0")
		}
	}
}

func TestXMLWithAByteOrderMark(t *testing.T) {
	r := newRig(t)
	const body = `<propfind xmlns="DAV:"><allprop/></propfind>`
	r.ana.want(207, "PROPFIND", "/s/", "\ufeff"+body, "Depth: 0")
	r.ana.want(207, "PROPFIND", "/s/", "\xff\xfe"+strings.Join(strings.Split(body, ""), "\x00")+"\x00", "Depth: 0")
}

func TestListingSpansPages(t *testing.T) {
	r := newRig(t)
	var names []string
	for i := range pageSize + 1 {
		names = append(names, fmt.Sprintf("%05d", i))
		_, _, err := r.local.Create(t.Context(), r.root, names[i], 0o644, true)
		r.must(err)
	}
	r.ana2.lists("/s/", names...)
}

func TestFailedListingIsNotClosed(t *testing.T) {
	var dir sharefs.File
	dir.Mode = syscall.S_IFDIR
	lib := newLibrary("/s", dir)
	lib.add("f", sharefs.File{})
	lib.properties = func(r *resource) ([]dav.Property, error) {
		if r.name == "f" {
			return nil, errs.NoQuorum.Err()
		}
		return nil, nil
	}
	w := httptest.NewRecorder()
	err := lib.serve(w, httptest.NewRequest("PROPFIND", "/s", nil), document{})
	if !strings.Contains(fmt.Sprint(err), errBrokenOff.Error()) || strings.Contains(w.Body.String(), "</D:multistatus>") {
		t.Errorf("%v: %s", err, w.Body)
	}
}

// Whatever an attribute holds, the response stays well-formed.
func FuzzDecodeProperty(f *testing.F) {
	f.Add("urn:x", "a", `<b xmlns="urn:y">&lt;</b>`)
	f.Add("", "a/><a", "]]>")
	f.Fuzz(func(t *testing.T, space, local, value string) {
		p, ok := decodeProperty(wire.MustMarshal(storedProperty{Space: space, Local: local, XML: []byte(value)}))
		if !ok {
			return
		}
		var doc struct {
			Props []struct{ XMLName xml.Name } `xml:",any"`
		}
		text, _ := xml.Marshal(p)
		if err := xml.Unmarshal(fmt.Appendf(nil, "<prop>%s</prop>", text), &doc); err != nil || len(doc.Props) != 1 {
			t.Errorf("%s: %v", text, err)
		}
	})
}

func FuzzParseIf(f *testing.F) {
	f.Add(`<http://h/s/f> (<opaquelocktoken:1> ["tag"]) (Not <DAV:no-lock>)`)
	f.Add(`(<a`)
	f.Fuzz(func(t *testing.T, s string) {
		h, _ := parseIf(s)
		for _, list := range h {
			if len(list.conditions) == 0 || len(list.conditions) > maxConditions {
				t.Errorf("%q has a list of %d conditions", s, len(list.conditions))
			}
		}
	})
}
