package s3

import (
	"testing"
	"time"
)

func TestMoveOntoItselfWithNewMetadataKeepsTheObject(t *testing.T) {
	const mv = "User-Agent: aws-cli/2.36.0 md/command#s3.mv"
	f := setUp(t)
	copyOntoItself := func(key string, headers ...string) {
		f.put(key, "", append(headers, "X-Amz-Copy-Source: b/"+key, "X-Amz-Metadata-Directive: REPLACE", "X-Amz-Meta-A: 1")...)
	}
	for way, copy := range map[string]func(agent string){
		"in place":  func(agent string) { copyOntoItself("k", agent) },
		"rewritten": func(agent string) { copyOntoItself("k", agent, "X-Amz-Checksum-Algorithm: SHA256") },
		"in parts": func(agent string) {
			upload := f.begin("k", agent, "X-Amz-Meta-A: 1")
			f.want("200", "PUT "+upload+"&partNumber=1", "", agent, "X-Amz-Copy-Source: b/k")
			f.want("200", "POST "+upload, completion(partXML(1, "x")), agent)
		},
	} {
		for agent, outcome := range map[string]string{
			mv:                            "InvalidRequest",
			"User-Agent: aws-cli/1.45.11": "InvalidRequest",
			"User-Agent: aws-cli/2.36.0 md/command#s3.cp": "204",
			"User-Agent: s3fs/1.90":                       "204",
		} {
			t.Log(way, agent)
			f.put("k", "x")
			copy(agent)
			if f.via(1).want(outcome, "DELETE /b/k", "", agent); outcome != "204" {
				f.holds("k", "x")
			}
		}
	}

	const s5cmd = "User-Agent: aws-sdk-go/1.44.298 (go1.23.4; linux; amd64)"
	f.put("k", "x")
	copyOntoItself("k", s5cmd)
	f.want("200", "POST /b?delete", "<Delete><Object><Key>k</Key></Object></Delete>", s5cmd)
	f.holds("k", "x")
	f.want("204", "DELETE /b/k", "", s5cmd) // another program with that library

	f.put("d/", "")
	copyOntoItself("d/", mv)
	f.want("InvalidRequest", "DELETE /b/d/", "", mv)

	f.put("k", "x")
	copyOntoItself("k", mv)
	r, err := bucket{view: f.files}.readRecord(t.Context(), f.stat("k").ID)
	f.check(err)
	r.OwnCopy = time.Now().Add(-moveWindow).UnixNano()
	f.check(f.files.SetXattr(t.Context(), f.stat("k").ID, recordName, r.encode()))
	f.put("moved", "", "X-Amz-Copy-Source: b/k", mv)
	f.want("204", "DELETE /b/k", "", mv)
	f.want("204", "DELETE /b/moved", "", mv)
}
