package datapolicy

import (
	"context"
	"fmt"
	"strings"

	"github.com/unum-os/unum/internal/cluster/state"
)

// bucketSubject returns the subject whose labels count for a destination. Any provider can have a bucket of a given
// name, so a bucket's subject is backup:ENDPOINT/BUCKET/PREFIX.
//
// Without an endorsement of that subject, one of backup:s3://BUCKET/PREFIX counts, which is the only form in release
// 0.4. Its first use ties it to that endpoint, and it then counts for no other.
func (s *Server) bucketSubject(ctx context.Context, r Rules, destination, endpoint string) (Subject, error) {
	named := backup(destination)
	bucket, ok := strings.CutPrefix(destination, "s3://")
	if !ok || endpoint == "" { // a directory, or the name that a user gave to unum volume send
		return named, nil
	}
	located := backup(endpoint + "/" + bucket)
	if labels, err := r.labels(located); err != nil || labels != "" {
		return located, err
	}
	e, err := r.stored(named)
	if err == nil && e.Value.Labels != "" && e.Value.Endpoint == "" {
		e.Value.Endpoint = endpoint
		err = endorsements.Put(ctx, s.Callers.Do, state.Cut(fmt.Sprintf("tie %s to %s", named.Name, endpoint), state.MaxText), &e)
	}
	if e.Value.Endpoint == endpoint {
		return named, err
	}
	return located, err
}
