package s3

import (
	"crypto/md5"
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
)

// begin starts an upload, and returns the target of requests about it.
func (f fixture) begin(key string, headers ...string) string {
	f.Helper()
	var result struct{ UploadId string }
	f.decode(f.want("200", "POST /b/"+key+"?uploads", "", headers...), &result)
	return "/b/" + key + "?uploadId=" + result.UploadId
}

func (f fixture) putPart(upload string, number int, content string, headers ...string) {
	f.Helper()
	if etag := f.want("200", fmt.Sprint("PUT ", upload, "&partNumber=", number), content, headers...).Get("ETag"); etag != md5ETag(content) {
		f.Fatalf("part %d has the ETag %s", number, etag)
	}
}

func partXML(number int, content string) string {
	return fmt.Sprintf("<Part><PartNumber>%d</PartNumber><ETag>%s</ETag></Part>", number, md5ETag(content))
}

func completion(parts ...string) string {
	return "<CompleteMultipartUpload>" + strings.Join(parts, "") + "</CompleteMultipartUpload>"
}

// Clients move a large object by copying its parts, and then delete the source.
func TestMultipartMoveOntoItselfIsRefused(t *testing.T) {
	const content, refused = "0123456789", "InvalidRequest"
	f := setUp(t)
	for _, c := range []struct {
		outcome string
		ranges  [][2]int
		headers []string
	}{
		{refused, [][2]int{{0, 10}}, nil},
		{refused, [][2]int{{0, 4}, {4, 10}}, []string{"X-Amz-Meta-A: 1", "Content-Type: application/octet-stream"}},
		{"200", [][2]int{{0, 4}, {4, 10}}, []string{"X-Amz-Meta-A: 2"}},
		{"200", [][2]int{{0, 10}}, []string{"Content-Type: text/plain"}},
		{"200", [][2]int{{0, 10}}, []string{"User-Agent: s3fs/1.90"}},
		{"200", [][2]int{{0, 4}}, nil},
		{"200", [][2]int{{4, 10}, {0, 4}}, nil},
		{"200", [][2]int{{0, 10}, {0, 1}}, nil},
	} {
		f.put("k", content, "X-Amz-Meta-A: 1")
		upload, want := f.begin("k", c.headers...), ""
		var parts []string
		for i, r := range c.ranges {
			f.want("200", fmt.Sprint("PUT ", upload, "&partNumber=", i+1), "", "X-Amz-Copy-Source: b/k", fmt.Sprintf("X-Amz-Copy-Source-Range: bytes=%d-%d", r[0], r[1]-1))
			parts, want = append(parts, partXML(i+1, content[r[0]:r[1]])), want+content[r[0]:r[1]]
		}
		f.want(c.outcome, "POST "+upload, completion(parts...), c.headers...)
		f.holds("k", want)
	}
}

func TestMultipart(t *testing.T) {
	f := setUp(t)
	f.mkdir("home", 0o777)
	f.put("home/source", "0123456789")
	f.chmod(".", 0o755) // the user cannot write to the share's root
	first := noise(1<<20 + 1)
	upload := f.begin("home/d/k", "X-Amz-Meta-A: 1")
	f.via(1).putPart(upload, 10, "last")
	f.putPart(upload, 1, "replaced")
	f.via(1).putPart(upload, 1, first)
	f.putPart(upload, 5, "unused")
	f.want("BadDigest", "PUT "+upload+"&partNumber=10", "damaged", "X-Amz-Checksum-Crc32: AAAAAA==")
	f.want("200", "PUT "+upload+"&partNumber=2", "", "X-Amz-Copy-Source: b/home/source", "X-Amz-Copy-Source-Range: bytes=2-4")
	f.want("InvalidArgument", "PUT "+upload+"&partNumber=2", "", "X-Amz-Copy-Source: b/home/source", "X-Amz-Copy-Source-Range: bytes=2-10")
	for _, number := range []string{"0", "10001", "x", ""} {
		f.want("InvalidArgument", "PUT "+upload+"&partNumber="+number, "x")
	}
	for query, want := range map[string]string{"": "{[1 2 5 10] false}", "&part-number-marker=1&max-parts=2": "{[2 5] true}"} {
		var result struct {
			Numbers     []int `xml:"Part>PartNumber"`
			IsTruncated bool
		}
		if f.decode(f.want("200", "GET "+upload+query, ""), &result); fmt.Sprint(result) != want {
			t.Errorf("parts%s: %v", query, result)
		}
	}
	f.as("root").keysAre("", "home/source")
	f.as("root").keysAre("delimiter=/", "home/")

	good := completion(partXML(1, first), partXML(2, "234"), partXML(10, "last"))
	for _, method := range []string{"GET ", "DELETE ", "POST "} {
		f.as("bob").want("NoSuchUpload", method+upload, good)
	}
	if _, err := f.export.FS.As(users["bob"]).Walk(t.Context(), stagingName+"/x"); !errs.Has(err, errs.Permission) {
		t.Errorf("another user looks into the staging directory: %v", err)
	}
	f.want("NoSuchUpload", "POST "+strings.Replace(upload, "/k?", "/other?", 1), good)
	f.want("NoSuchUpload", "GET /b/k?uploadId=..", "")
	f.want("InvalidPart", "POST "+upload, completion(partXML(1, "replaced")))
	f.want("InvalidPart", "POST "+upload, completion(partXML(3, "missing")))
	f.want("InvalidPartOrder", "POST "+upload, completion(partXML(2, "234"), partXML(1, first)))
	f.want("MalformedXML", "POST "+upload, completion())
	f.want("InvalidRequest", "POST "+upload, good, "X-Amz-Mp-Object-Size: 5")
	f.want("NoSuchKey", "GET /b/home/d/k", "")

	a, b, c := md5.Sum([]byte(first)), md5.Sum([]byte("234")), md5.Sum([]byte("last"))
	etag := fmt.Sprintf(`"%x-3"`, md5.Sum(slices.Concat(a[:], b[:], c[:])))
	for node := range 2 { // the second is a client's retry
		var result struct{ ETag string }
		if f.decode(f.via(node).want("200", "POST "+upload, good, "If-None-Match: *"), &result); result.ETag != etag {
			t.Errorf("ETag %s, want %s", result.ETag, etag)
		}
	}
	if r := f.holds("home/d/k", first+"234last"); r.Get("ETag") != etag || r.Get("X-Amz-Meta-A") != "1" || f.stat("home/d/k").Uid != 1001 {
		t.Errorf("headers %v", r.Header)
	}
	f.want("NoSuchUpload", "POST "+upload, completion(partXML(1, first)))
	f.want("NoSuchUpload", "PUT "+upload+"&partNumber=1", "late")
	f.treeIs("home", "home/d", "home/d/k", "home/source")

	upload = f.begin("home/d/k")
	f.putPart(upload, 1, "new")
	f.want("PreconditionFailed", "POST "+upload, completion(partXML(1, "new")), "If-None-Match: *")
	f.via(1).want("204", "DELETE "+upload, "")
	f.want("NoSuchUpload", "GET "+upload, "")
	f.treeIs("home", "home/d", "home/d/k", "home/source")
}

func TestMultipartChecksums(t *testing.T) {
	f := setUp(t)
	raw := func(s string) string {
		return string(binary.BigEndian.AppendUint32(nil, crc32.ChecksumIEEE([]byte(s))))
	}
	sum := func(s string) string { return base64.StdEncoding.EncodeToString([]byte(raw(s))) }
	withSum := func(part, content string) string {
		return strings.Replace(part, "</Part>", "<ChecksumCRC32>"+sum(content)+"</ChecksumCRC32></Part>", 1)
	}
	for kind, want := range map[string]string{fullObject: sum("onetwo"), composite: sum(raw("one")+raw("two")) + "-2"} {
		upload := f.begin("k", "X-Amz-Checksum-Algorithm: CRC32", "X-Amz-Checksum-Type: "+kind)
		f.putPart(upload, 1, "one", "X-Amz-Checksum-Crc32: "+sum("one"))
		f.putPart(upload, 2, "two")
		f.want("InvalidRequest", "PUT "+upload+"&partNumber=3", "", "X-Amz-Checksum-Crc32c: AAAAAA==")
		f.want("InvalidPart", "POST "+upload, completion(withSum(partXML(1, "one"), "other")))
		parts := completion(withSum(partXML(1, "one"), "one"), partXML(2, "two"))
		f.want("BadDigest", "POST "+upload, parts, "X-Amz-Checksum-Crc32: AAAAAA==")
		var result struct{ ChecksumCRC32 string }
		f.decode(f.want("200", "POST "+upload, parts, "X-Amz-Checksum-Crc32: "+want), &result)
		r := f.want("200", "HEAD /b/k", "", "X-Amz-Checksum-Mode: ENABLED")
		if result.ChecksumCRC32 != want || r.Get("X-Amz-Checksum-Crc32") != want || r.Get("X-Amz-Checksum-Type") != kind {
			t.Errorf("%s: want %s, got %v and %v", kind, want, result, r.Header)
		}
	}
}

func TestListAndExpireUploads(t *testing.T) {
	f := setUp(t)
	uploadsAre := func(f fixture, query, want string) {
		t.Helper()
		var got []string
		for marker, more := "", true; more; {
			var page struct {
				Keys                              []string `xml:"Upload>Key"`
				Groups                            []string `xml:"CommonPrefixes>Prefix"`
				IsTruncated                       bool
				NextKeyMarker, NextUploadIdMarker string
			}
			f.decode(f.want("200", "GET /b?uploads&max-uploads=1"+query+marker, ""), &page)
			got, more = slices.Concat(got, page.Keys, page.Groups), page.IsTruncated
			marker = "&key-marker=" + page.NextKeyMarker + "&upload-id-marker=" + page.NextUploadIdMarker
		}
		if strings.Join(got, " ") != want {
			t.Errorf("uploads of %s%s: %q, want %s", f.user, query, got, want)
		}
	}
	uploadsAre(f, "", "")
	busy := f.begin("z")
	for _, key := range []string{"d/2", "a", "d/1", "a"} {
		f.putPart(f.begin(key), 1, "x")
	}
	f.as("bob").begin("b")
	uploadsAre(f, "", "a a d/1 d/2 z")
	uploadsAre(f, "&delimiter=/", "a a d/ z")
	uploadsAre(f, "&prefix=d/", "d/1 d/2")
	uploadsAre(f.as("bob"), "", "b")
	uploadsAre(f.as("root"), "", "a a b d/1 d/2 z")

	before := time.Now()
	f.putPart(busy, 1, "x")
	f.check(expire(t.Context(), f.export, before))
	uploadsAre(f.as("root"), "", "z")
	f.check(expire(t.Context(), f.export, time.Now()))
	f.treeIs()

	// A directory of that name that a user controls is not trusted.
	f.mkdir(stagingName, 0o777)
	f.want("KeyConflict", "POST /b/k?uploads", "")
}

func FuzzXML(f *testing.F) {
	f.Add(completion(partXML(1, "a"), partXML(2, "b")))
	f.Add("<Delete><Quiet>true</Quiet><Object><Key>k</Key><ETag/></Object></Delete>")
	f.Fuzz(func(t *testing.T, text string) {
		decodeXML([]byte(text), new(deleteRequest))
		var request completeRequest
		if decodeXML([]byte(text), &request) != nil {
			return
		}
		if etag, err := request.etag(); err == nil && (!etagForm.MatchString(etag) || len(request.Part) > maxParts) {
			t.Errorf("ETag %q for %d parts", etag, len(request.Part))
		}
	})
}
