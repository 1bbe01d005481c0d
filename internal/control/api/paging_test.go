package api

import (
	"context"
	"testing"

	"google.golang.org/grpc"
)

// pages is a daemon with volumes 0, 2 and 4, each on a page of its own.
type pages struct {
	VolumesClient
	stored uint64
}

func after(first uint32) uint32 { return (first + 2) % 6 }

func (pages) List(_ context.Context, q *ListVolumesRequest, _ ...grpc.CallOption) (*ListVolumesResponse, error) {
	return &ListVolumesResponse{Volumes: []*Volume{{Id: *q.First}}, Next: after(*q.First)}, nil
}

func (p pages) Room(_ context.Context, q *RoomRequest, _ ...grpc.CallOption) (*RoomResponse, error) {
	return &RoomResponse{Volumes: []*VolumeRoom{{DiskBytes: uint64(*q.First)}}, Used: 10, Stored: p.stored, Next: after(*q.First)}, nil
}

func (pages) ListSnapshots(_ context.Context, q *ListSnapshotsRequest, _ ...grpc.CallOption) (*ListSnapshotsResponse, error) {
	return &ListSnapshotsResponse{Snapshots: []*Snapshot{{Files: uint64(*q.First)}}, Next: after(*q.First)}, nil
}

func TestPagesAreJoined(t *testing.T) {
	if all, err := AllVolumes(t.Context(), pages{}, false); err != nil || len(all) != 3 || all[2].Id != 4 {
		t.Errorf("volumes: %v, %v", all, err)
	}
	if all, err := AllSnapshots(t.Context(), pages{}, &ListSnapshotsRequest{}); err != nil || len(all) != 3 || all[2].Files != 4 {
		t.Errorf("snapshots: %v, %v", all, err)
	}
	for stored, used := range map[uint64]uint64{0: 30, 25: 25, 99: 30} {
		if all, err := AllRoom(t.Context(), pages{stored: stored}); err != nil || len(all.Volumes) != 3 || all.Used != used || all.Next != 0 {
			t.Errorf("with %d bytes stored: %v, %v", stored, all, err)
		}
	}
}
