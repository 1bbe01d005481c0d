package s3

import (
	"fmt"
	"path"
	"reflect"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

func TestRoundTrip(t *testing.T) {
	f := setUp(t)
	for key, content := range map[string]string{"empty": "", "d/e/large": noise(2<<20 + 3), "<b>&\"' +%20?#\r\n\tü": "odd"} {
		if got := f.put(key, content).Get("ETag"); got != md5ETag(content) {
			t.Errorf("PUT %q: ETag %s", key, got)
		}
		if got := f.holds(key, content).Get("ETag"); got != md5ETag(content) {
			t.Errorf("GET %q: ETag %s", key, got)
		}
	}
	if dir, file := f.stat("d/e"), f.stat("d/e/large"); dir.Uid != 1001 || dir.Mode&0o7777 != 0o755 || file.Uid != 1001 || file.Mode&0o7777 != 0o644 {
		t.Errorf("directory %+v, file %+v", dir, file)
	}
	f.put("k", "x", "Content-Type: text/x-mine", "X-Amz-Meta-Colour: grün", "Cache-Control: no-store")
	r := f.via(1).want("200", "HEAD /b/k?response-cache-control=public", "")
	if r.Get("Content-Type") != "text/x-mine" || r.Get("X-Amz-Meta-Colour") != "grün" || r.Get("Cache-Control") != "public" || r.Get("Content-Length") != "1" {
		t.Errorf("headers %v", r.Header)
	}
	f.want("200", "PUT /b/k?x-amz-meta-from=url", "y") // as presigned URLs carry it
	if r := f.holds("k", "y"); r.Get("X-Amz-Meta-From") != "url" || r.Get("X-Amz-Meta-Colour") != "" {
		t.Errorf("headers %v", r.Header)
	}
	f.want("MetadataTooLarge", "PUT /b/k", "z", "X-Amz-Meta-Big: "+strings.Repeat("x", maxHeaderBytes))
	f.want("InvalidArgument", "PUT /b/k?x-amz-meta-a=1%0D%0ASet-Cookie:%20x", "z")
	f.want("InvalidArgument", "PUT /b/k", "z", "X-Amz-Meta-A: \xff")
}

func TestObjectsAreNotPages(t *testing.T) {
	f := setUp(t)
	f.put("page", "<script>", "Content-Type: text/HTML", "Content-Disposition: inline; filename=p")
	f.put("plain", "<script>")
	f.write("image.svg", "<svg/>")
	for _, target := range []string{"page", "image.svg", "plain?response-content-type=text/html&response-content-disposition=inline"} {
		r := f.want("200", "GET /b/"+target, "")
		if !strings.HasPrefix(r.Get("Content-Disposition"), "attachment") || !strings.HasPrefix(r.Get("Content-Security-Policy"), "sandbox") {
			t.Errorf("%s: %v", target, r.Header)
		}
	}
	if r := f.holds("plain", "<script>"); r.Get("Content-Type") != "application/octet-stream" || r.Get("X-Content-Type-Options") != "nosniff" {
		t.Errorf("headers %v", r.Header)
	}
}

func TestRangesAndConditions(t *testing.T) {
	f := setUp(t)
	const content, past, future = "0123456789", "Mon, 01 Jan 2001 00:00:00 GMT", "Fri, 01 Jan 2100 00:00:00 GMT"
	etag := f.put("k", content).Get("ETag")
	for _, c := range []struct{ headers, outcome, body string }{
		{"Range: bytes=2-4", "206", "234"}, {"Range: bytes=7-", "206", "789"}, {"Range: bytes=-2", "206", "89"},
		{"Range: bytes=8-9223372036854775807", "206", "89"}, {"Range: bytes=-99", "206", content},
		{"Range: bytes=10-", "InvalidRange", ""}, {"Range: bytes=-0", "InvalidRange", ""},
		{"Range: bytes=4-2", "200", content}, {"Range: bytes=0-1,3-4", "200", content},
		{"Range: bytes=0-0|If-Range: " + etag, "206", "0"}, {`Range: bytes=0-0|If-Range: "old"`, "200", content},
		{`If-Match: "a", ` + etag, "200", content}, {`If-Match: "a"`, "PreconditionFailed", ""},
		{"If-None-Match: " + etag, "304", ""}, {`If-None-Match: "a"|If-Modified-Since: ` + future, "200", content},
		{"If-Modified-Since: " + future, "304", ""}, {"If-Modified-Since: " + past, "200", content},
		{"If-Unmodified-Since: " + past, "PreconditionFailed", ""}, {"If-Match: *|If-Unmodified-Since: " + past, "200", content},
	} {
		if r := f.want(c.outcome, "GET /b/k", "", strings.Split(c.headers, "|")...); c.body != "" && r.body != c.body {
			t.Errorf("%s: %q, want %q", c.headers, r.body, c.body)
		}
	}
	if got := f.want("206", "GET /b/k", "", "Range: bytes=2-4").Get("Content-Range"); got != "bytes 2-4/10" {
		t.Errorf("Content-Range %q", got)
	}
}

func TestETagFollowsTheFile(t *testing.T) {
	f := setUp(t)
	seen := map[string]bool{}
	changed := func(content string) response {
		t.Helper()
		r := f.via(1).holds("k", content)
		etag := r.Get("ETag")
		if seen[etag] || etagForm.MatchString(strings.Trim(etag, `"`)) || !strings.Contains(etag, "-") {
			t.Errorf("%q has the ETag %s, which is old or looks like an MD5 sum", content, etag)
		}
		seen[etag] = true
		if other, listed := f.holds("k", content).Get("ETag"), f.list("").Contents[0].ETag; other != etag || listed != etag {
			t.Errorf("ETag %s, but %s on the other node and %s in the listing", etag, other, listed)
		}
		return r
	}
	f.put("k", "one", "Content-Type: text/x-mine", "X-Amz-Meta-Mtime: 1")
	f.write("k", "two")
	if r := changed("two"); r.Get("X-Amz-Meta-Mtime") != "" || r.Get("Content-Type") != "text/x-mine" {
		t.Errorf("headers %v", r.Header)
	}
	f.write("k", "six")
	changed("six")

	// A program keeps the size and restores the time.
	f.put("k", "old")
	r, err := bucket{view: f.files}.readRecord(t.Context(), f.stat("k").ID)
	f.check(err)
	testenv.Await(t, "the seal's time", func() bool { return time.Now().UnixNano() > r.Sealed })
	f.write("k", "new")
	f.setAttr("k", vfs.SetAttr{Mask: meta.SetMtime, Mtime: r.Mtime})
	changed("new")
}

func TestOneConditionalWriterWins(t *testing.T) {
	f := setUp(t)
	condition := "If-None-Match: *"
	for round := range 2 {
		outcomes := make([]string, 32)
		var writers sync.WaitGroup
		for i := range outcomes {
			r := f.via(i%2).request("PUT /b/new/lock", fmt.Sprint(round, i), condition)
			writers.Go(func() { outcomes[i] = f.via(i % 2).send(r).outcome })
		}
		writers.Wait()
		winners := 0
		for i, outcome := range outcomes {
			if outcome == "200" {
				winners++
				condition = "If-Match: " + f.holds("new/lock", fmt.Sprint(round, i)).Get("ETag")
			} else if outcome != "PreconditionFailed" {
				t.Errorf("writer %d: %s", i, outcome)
			}
		}
		if winners != 1 {
			t.Fatalf("round %d has %d winners", round, winners)
		}
	}
	f.want("NoSuchKey", "PUT /b/other/key", "x", "If-Match: *")
	f.treeIs("new", "new/lock")
}

func TestChecksums(t *testing.T) {
	f := setUp(t)
	// The check values of the algorithms, for "123456789".
	for algorithm, value := range map[string]string{
		"crc32": "y/Q5Jg==", "crc32c": "4waSgw==", "crc64nvme": "rosUhgp5mIg=",
		"sha1": "98O8HYCOBHMq32eZZczDTKeuNEE=", "sha256": "FeKw08M4keuw8e9gnsQZQgwg4yDOlMZfvIwzEkSOsiU=",
	} {
		name := checksumPrefix + algorithm
		framed := func(content string) string {
			return "4\r\n" + content[:4] + "\r\n5\r\n" + content[4:] + "\r\n0\r\n" + name + ":" + value + "\r\n\r\n"
		}
		framing := []string{"X-Amz-Content-Sha256: STREAMING-UNSIGNED-PAYLOAD-TRAILER", "X-Amz-Trailer: " + name,
			"X-Amz-Decoded-Content-Length: 9", "Content-Encoding: gzip,aws-chunked"}
		f.put("k", "123456789", name+": "+value)
		f.put("k", framed("123456789"), framing...)
		f.want("BadDigest", "PUT /b/k", "123456780", name+": "+value)
		f.want("BadDigest", "PUT /b/k", framed("123456780"), framing...)
		if r := f.want("200", "GET /b/k", "", "X-Amz-Checksum-Mode: ENABLED"); r.body != "123456789" || r.Get(name) != value || r.Get("Content-Encoding") != "gzip" {
			t.Errorf("%s: %q, %v", algorithm, r.body, r.Header)
		}
		if r := f.want("206", "GET /b/k", "", "X-Amz-Checksum-Mode: ENABLED", "Range: bytes=0-1"); r.Get(name) != "" {
			t.Errorf("a range has the checksum of the whole")
		}
	}
	f.put("k", "123456789", "Content-MD5: JfnnlDI7RTiF9RgfG2JNCw==")
	f.want("BadDigest", "PUT /b/d/k", "other", "Content-MD5: JfnnlDI7RTiF9RgfG2JNCw==")
	f.want("InvalidDigest", "PUT /b/d/k", "other", "Content-MD5: AAAA")
	f.want("InvalidRequest", "PUT /b/d/k", "other", "X-Amz-Sdk-Checksum-Algorithm: CRC32")
	f.want("XAmzContentSHA256Mismatch", "PUT /b/d/k", "other", "X-Amz-Content-Sha256: "+strings.Repeat("0", 64))
	f.treeIs("k")
}

func TestDeleteAndDirectories(t *testing.T) {
	f := setUp(t)
	f.mkdir("native", 0o777)
	f.put("marked/", "", "X-Amz-Meta-Mode: 755")
	for _, key := range []string{"a/b/c/1", "a/2", "native/x/3", "marked/4"} {
		f.put(key, "x")
	}
	if r := f.holds("marked/", ""); r.Get("X-Amz-Meta-Mode") != "755" {
		t.Errorf("headers %v", r.Header)
	}
	f.via(1).want("204", "DELETE /b/a/b/c/1", "")
	f.want("204", "DELETE /b/a/b/c/1", "")
	f.treeIs("a", "a/2", "marked", "marked/4", "native", "native/x", "native/x/3")

	var result struct {
		Deleted []string `xml:"Deleted>Key"`
		Failed  []string `xml:"Error>Code"`
	}
	f.decode(f.want("200", "POST /b?delete", "<Delete><Object><Key>native/x/3</Key></Object><Object><Key>marked/4</Key></Object><Object><Key>none</Key></Object>"+
		"<Object><Key>../x</Key></Object><Object><Key>a/2</Key><VersionId>1</VersionId></Object></Delete>"), &result)
	if got := fmt.Sprint(result); got != "{[native/x/3 marked/4 none] [InvalidArgument NotImplemented]}" {
		t.Errorf("result %s", got)
	}
	f.treeIs("a", "a/2", "marked", "native")
	f.keysAre("", "a/2", "marked/", "native/")

	// A recursive deletion names a directory before its entries.
	f.put("marked/5", "x")
	for _, key := range []string{"marked/", "marked/5", "native/", "a/2"} {
		f.want("204", "DELETE /b/"+key, "")
	}
	f.treeIs()
}

// The next write would create the directory again, open to everybody.
func TestDeleteKeepsRestrictedDirectory(t *testing.T) {
	f := setUp(t)
	keys := []string{"mode/d/k", "group/k", "plain/k"}
	for _, key := range keys {
		f.put(key, "x")
	}
	f.chmod("mode", 0o700)
	f.setAttr("group", vfs.SetAttr{Mask: meta.SetGid, Gid: 50})
	for _, key := range keys {
		f.want("204", "DELETE /b/"+key, "")
	}
	f.put("mode/secret", "x")
	f.as("bob").want("AccessDenied", "GET /b/mode/secret", "")
	f.treeIs("group", "mode", "mode/secret")
}

func TestCopy(t *testing.T) {
	f := setUp(t)
	content := noise(1<<20 + 1)
	etag := f.put("a b+c", content, "X-Amz-Meta-A: 1").Get("ETag")
	const source = "X-Amz-Copy-Source: /ro/a%20b%2Bc"
	var result copyResult
	f.decode(f.as("bob").want("200", "PUT /b/d/copy", "", source, "X-Amz-Copy-Source-If-Match: "+etag, "X-Amz-Object-Annotation-Directive: EXCLUDE"), &result)
	if r := f.holds("d/copy", content); result.ETag != etag || r.Get("ETag") != etag || r.Get("X-Amz-Meta-A") != "1" || f.stat("d/copy").Uid != 1002 {
		t.Errorf("result %v, headers %v", result, r.Header)
	}
	f.want("PreconditionFailed", "PUT /b/other", "", source, "X-Amz-Copy-Source-If-None-Match: "+etag)
	f.as("bob").want("PreconditionFailed", "PUT /b/d/copy", "", source, "If-None-Match: *")
	f.want("NoSuchKey", "PUT /b/other", "", "X-Amz-Copy-Source: b/none")
	f.want("InvalidArgument", "PUT /b/other", "", "X-Amz-Copy-Source: b/../k")
	f.want("InvalidArgument", "PUT /b/other", "", "X-Amz-Copy-Source: ")

	before := f.stat("a b+c")
	f.want("200", "PUT /b/a%20b%2Bc", "", "X-Amz-Copy-Source: /b/a%20b%2Bc", "X-Amz-Metadata-Directive: REPLACE", "X-Amz-Meta-B: 2")
	if r := f.holds("a b+c", content); r.Get("ETag") != etag || r.Get("X-Amz-Meta-A") != "" || r.Get("X-Amz-Meta-B") != "2" || f.stat("a b+c").ID != before.ID {
		t.Errorf("after a copy onto itself: %v", r.Header)
	}
}

const goldenRecord = `{"size":3,"mtime":4,"sealed":5,"etag":"d41d8cd98f00b204e9800998ecf8427e-2","checksum":{"algorithm":"CRC32","value":"AAAAAA==-2"},` +
	`"headers":{"content-type":"text/plain"},"upload":"id","partSize":6,"withheld":7,"ownEnd":8,"implied":"755 1:2","ownCopy":9}`

func TestRecordFormat(t *testing.T) {
	want := record{3, 4, 5, emptyMD5 + "-2", checksum{"CRC32", "AAAAAA==-2"}, map[string]string{"content-type": "text/plain"}, "id", 6, 7, 8, "755 1:2", 9}
	if got := decodeRecord([]byte(goldenRecord)); !reflect.DeepEqual(got, want) || string(want.encode()) != goldenRecord {
		t.Errorf("decoded %+v, encoded %s", got, want.encode())
	}
}

// FuzzRecord checks that a record which a user has written cannot add headers to a response.
func FuzzRecord(f *testing.F) {
	f.Add(goldenRecord)
	f.Add(`{"etag":"\r\n","checksum":{"algorithm":"x"},"headers":{"content-security-policy":"","x-amz-meta-\n":"","expires":"\n"}}`)
	f.Fuzz(func(t *testing.T, data string) {
		r := decodeRecord([]byte(data))
		h := new(call).objectHeader(object{record: r})
		r.Checksum.setIn(h)
		for name, values := range h {
			if !listed(keptHeaders+" etag accept-ranges last-modified "+checksumHeaders, strings.ToLower(name)) || strings.ContainsAny(name+values[0], "\r\n") {
				t.Errorf("header %q: %q", name, values)
			}
		}
	})
}

func FuzzKey(f *testing.F) {
	for _, seed := range []string{"a/b", "a/", "a//b", "../a", "/"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if _, err := parseKey(text); err == nil && path.Clean("/"+text) != "/"+strings.TrimSuffix(text, "/") {
			t.Errorf("accepted %q, which is not a clean path", text)
		}
	})
}

func FuzzRange(f *testing.F) {
	f.Add("bytes=1-2", uint32(5))
	f.Add("bytes=-7", uint32(0))
	f.Fuzz(func(t *testing.T, header string, size uint32) {
		if part, _ := parseRange(header, int64(size)); part.start < 0 || part.start > part.end || part.end > int64(size) {
			t.Errorf("span %v", part)
		}
	})
}
