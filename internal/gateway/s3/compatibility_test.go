package s3

import (
	"context"
	"fmt"
	"math"
	"strings"
	"testing"
	"time"
)

func TestHarmlessHeaders(t *testing.T) {
	f := setUp(t)
	for _, header := range []string{
		"X-Amz-Metadata-Directive: REPLACE", "X-Amz-Tagging: ", "X-Amz-Acl: ", "X-Amz-Acl: private", "X-Amz-Server-Side-Encryption: ", "If-None-Match: ",
		"Content-Md5: ", "X-Amz-Checksum-Crc32: ", "X-Amz-Storage-Class: STANDARD_IA", "X-Amz-Object-Lock-Legal-Hold: OFF", "X-Amz-Request-Payer: requester", "X-Amz-Future: 1",
	} {
		f.put("k", header, header)
		f.holds("k", header)
		f.want("200", "GET /b", "", header)
		f.want("200", "POST /b/k?uploads", "", header)
		f.want("204", "DELETE /b/k", "", header)
	}
	f.want("InvalidArgument", "PUT /b/k", "", "X-Amz-Copy-Source: ")
}

func TestReadsWithoutTheFeature(t *testing.T) {
	f := setUp(t)
	f.put("k", "content")
	f.put("l", "", "X-Amz-Copy-Source: b/k?versionId=null")
	for path, text := range map[string]string{
		"b/l?versionId=null": "content", "b/k?v=3&12345": "content", "b?list-type=2&metadata=true&prefix=": "<Key>k<",
		"b/k?acl": `xsi:type="CanonicalUser"><ID>1001<`, "b?acl": "FULL_CONTROL", "b?policyStatus": "<IsPublic>false<", "b/k?attributes": "<ObjectSize>7<",
		"b?versions&max-keys=1": "<NextKeyMarker>k<", "b?versions&max-keys=1&key-marker=k&version-id-marker=null": "<Version><Key>l<",
		"?max-buckets=1": "<ContinuationToken>ro<", "?continuation-token=ro": "<Buckets><Bucket><Name>ro<",
	} {
		f.shows("GET /"+path, text, true, "X-Amz-Object-Attributes: ETag, ObjectSize")
	}
	for line, outcome := range map[string]string{
		"GET /b?policy": "NoSuchBucketPolicy", "GET /b?cors": "NoSuchCORSConfiguration", "GET /b/none?acl": "NoSuchKey", "DELETE /b/k?tagging": "204",
	} {
		f.want(outcome, line, "")
	}
	acl := f.want("200", "GET /b/k?acl", "").body
	f.want("200", "PUT /b/k?acl", acl)
	f.want("NotImplemented", "PUT /b/k?acl", strings.ReplaceAll(acl, "1001", "1002"))
	f.want("200", "PUT /b/k?tagging", "<Tagging><TagSet/></Tagging>")
	f.want("NotImplemented", "PUT /b/k?tagging", "<Tagging><TagSet><Tag><Key>a</Key></Tag></TagSet></Tagging>")
	f.want("200", "POST /b?delete", "<Delete><Object><Key>k</Key><VersionId>1</VersionId></Object><Object><Key>l</Key><VersionId>null</VersionId></Object></Delete>")
	f.holds("k", "content")
	f.treeIs("k")
}

func TestReadingParts(t *testing.T) {
	f := setUp(t)
	for sent, read := range map[string]string{"abc def g": "abc def g", "ab cd": "ab cd", "a bcd ef": "abcdef"} {
		var upload struct{ UploadId, Location string }
		f.decode(f.want("200", "POST /b/k?uploads", ""), &upload)
		f.shows("GET /b?uploads", "<Initiator><ID>1001<", true)
		list := ""
		for i, part := range strings.Fields(sent) {
			f.want("200", fmt.Sprintf("PUT /b/k?uploadId=%s&partNumber=%d", upload.UploadId, i+1), part)
			list += fmt.Sprintf("<Part><PartNumber>%d</PartNumber><ETag>%s</ETag></Part>", i+1, md5ETag(part))
		}
		f.decode(f.want("200", "POST /b/k?uploadId="+upload.UploadId, "<CompleteMultipartUpload>"+list+"</CompleteMultipartUpload>"), &upload)
		if !strings.HasSuffix(upload.Location, "/b/k") {
			t.Errorf("location %q", upload.Location)
		}
		parts := strings.Fields(read)
		for i, part := range parts {
			if r := f.want("206", fmt.Sprint("GET /b/k?partNumber=", i+1), ""); r.body != part || r.Get("X-Amz-Mp-Parts-Count") != fmt.Sprint(len(parts)) {
				t.Errorf("part %d of %q: %v", i+1, sent, r)
			}
		}
		f.want("InvalidPartNumber", fmt.Sprint("GET /b/k?partNumber=", len(parts)+1), "")
	}
	f.want("InvalidRequest", "GET /b/k?partNumber=1", "", "Range: bytes=0-1")
	f.want("InvalidArgument", "GET /b/k?partNumber=0", "")
	f.put("k", "")
	f.want("200", "GET /b/k?partNumber=1", "")
}

func TestDefaultACLReplacesTheUmask(t *testing.T) {
	f := setUp(t)
	f.put("plain/k", "x")
	f.mkdir("team", 0o777)
	f.cluster.GrantByDefault(f.stat("team").ID, users["bob"].UID)
	f.put("team/d/k", "x")
	f.put("team/d/copy", "", "X-Amz-Copy-Source: b/plain/k")
	for _, key := range []string{"team/d/k", "team/d/copy", "team/d/new"} {
		f.as("bob").put(key, "y")
	}
	f.as("bob").want("AccessDenied", "PUT /b/plain/k", "y")
	f.as("bob").want("AccessDenied", "PUT /b/plain/new", "y")
}

func TestCopyOntoItselfRenewsTheDate(t *testing.T) {
	f := setUp(t)
	f.put("k", "x", "X-Amz-Meta-A: b")
	f.chmod("k", 0o666)
	f.put("k", "x", "X-Amz-Meta-A: b") // chmod has ended the ETag
	before := time.Now().UnixNano()
	f.as("bob").put("k", "", "X-Amz-Copy-Source: b/k", "X-Amz-Metadata-Directive: REPLACE", "X-Amz-Meta-A: b")
	if r := f.holds("k", "x"); f.stat("k").Mtime < before || r.Get("ETag") != md5ETag("x") || r.Get("X-Amz-Meta-A") != "b" {
		t.Errorf("dated %d before the copy: %v", before-f.stat("k").Mtime, r.Header)
	}
	for _, old := range []int64{math.MinInt64, -1, 0, before, math.MaxInt64} {
		if now := touched(old, before); !onlyTouched(old, now) || onlyTouched(old, now+1e9) || now <= before || now > before+touchStep {
			t.Errorf("%d became %d at %d", old, now, before)
		}
	}
}

// A client deletes the source after the copy that begins a move.
func TestMoveOntoItselfIsRefused(t *testing.T) {
	f := setUp(t)
	f.put("d/", "")
	f.put("d/k", "x")
	refused := func() {
		t.Helper()
		for _, key := range []string{"d/k", "d/"} {
			f.want("InvalidRequest", "PUT /b/"+key, "", "X-Amz-Copy-Source: b/"+key)
			f.want("InvalidRequest", "PUT /b/"+key, "", "X-Amz-Copy-Source: /b/"+key, "X-Amz-Metadata-Directive: COPY", "X-Amz-Storage-Class: STANDARD", "X-Amz-Acl: private")
			f.want("InvalidRequest", "PUT /b/"+key, "", "X-Amz-Copy-Source: ro/"+key, "X-Amz-Metadata-Directive: REPLACE") // both shares show one directory
		}
	}
	refused()
	var upload struct{ UploadId string }
	f.decode(f.want("200", "POST /b/d/k?uploads", ""), &upload)
	f.want("InvalidRequest", "PUT /b/d/k?partNumber=1&uploadId="+upload.UploadId, "", "X-Amz-Copy-Source: ro/d/k")
	f.want("200", "PUT /b/d/k?partNumber=1&uploadId="+upload.UploadId, "", "X-Amz-Copy-Source: b/d/k")

	f.want("200", "PUT /b/d/k", "", "X-Amz-Copy-Source: b/d/k", "X-Amz-Checksum-Algorithm: SHA256")
	f.want("InvalidRequest", "PUT /b/d/k", "", "X-Amz-Copy-Source: b/d/k", "X-Amz-Checksum-Algorithm: SHA256")

	f.check(f.export.FS.As(users["ann"]).Link(t.Context(), f.stat("d/k").ID, f.stat("d").ID, "link"))
	refused()
	f.put("d/link", "", "X-Amz-Copy-Source: b/d/k")
	f.holds("d/link", "x")
}

// stepped is a context that calls step before each change, when the file system asks whether it is vfs.Abortable.
type stepped struct {
	context.Context
	step func()
}

func (s stepped) Value(key any) any {
	if strings.HasPrefix(fmt.Sprintf("%T", key), "vfs.") {
		s.step()
	}
	return s.Context.Value(key)
}

func TestCopyOntoItselfDuringAWrite(t *testing.T) {
	f := setUp(t)
	b := bucket{f.export, f.export.FS.As(users["ann"])}
	for at := 1; ; at++ {
		f.put("k", "old")
		s, err := b.open(t.Context(), key{names: []string{"k"}})
		f.check(err)
		s.close()
		steps := 0
		_, err = b.touch(stepped{t.Context(), func() {
			if steps++; steps == at {
				f.write("k", "new")
			}
		}}, s.object)
		if steps > 0 && steps < at {
			f.check(err)
			return
		}
		if f.holds("k", "new").Get("ETag") == md5ETag("old") {
			t.Fatalf("a write at step %d left the old ETag", at)
		}
	}
}

func TestKeyOfTheRoot(t *testing.T) {
	f := setUp(t).as("root")
	f.want("NoSuchKey", "GET /b//", "")
	f.want("InvalidArgument", "PUT /b//", "content")
	f.want("InvalidArgument", "POST /b//?uploads", "")
	f.put("/", "", "X-Amz-Meta-Mtime: 1")
	f.put("/", "", "X-Amz-Copy-Source: /b//", "X-Amz-Metadata-Directive: REPLACE", "X-Amz-Meta-Mtime: 2")
	f.chmod(".", 0o755)
	f.as("ann").want("AccessDenied", "PUT /b//", "", "X-Amz-Meta-Mtime: 3")
	f.as("ann").want("AccessDenied", "DELETE /b//", "")
	if r := f.holds("/", ""); r.Get("X-Amz-Meta-Mtime") != "2" {
		t.Error(r.Header)
	}
	f.shows("GET /b", "<Key>", false)
	f.put("k", "x")
	f.shows("GET /b?prefix=/", "<Key>", false)
	f.want("204", "DELETE /b//", "")
	f.want("204", "DELETE /b//", "")
	f.want("NoSuchKey", "GET /b//", "")
	f.treeIs("k")
}
