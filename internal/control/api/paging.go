package api

import "context"

// A cluster's volumes and snapshots need not fit one reply. These functions request all pages, and join them.

// AllVolumes returns all volumes. With brief, it leaves out what only their replicas know.
func AllVolumes(ctx context.Context, c VolumesClient, brief bool) (all []*Volume, _ error) {
	for first := uint32(0); ; {
		page, err := c.List(ctx, &ListVolumesRequest{First: new(first), Brief: brief})
		if err != nil {
			return nil, err
		}
		if all = append(all, page.Volumes...); page.Next <= first {
			return all, nil
		}
		first = page.Next
	}
}

// AllRoom returns what Volumes.Room would say in a single reply.
func AllRoom(ctx context.Context, c VolumesClient) (*RoomResponse, error) {
	all, err := c.Room(ctx, &RoomRequest{First: new(uint32(0))})
	for first := uint32(0); err == nil && all.Next > first; {
		first = all.Next
		var page *RoomResponse
		if page, err = c.Room(ctx, &RoomRequest{First: new(first)}); err == nil {
			all.Volumes, all.Used, all.Next = append(all.Volumes, page.Volumes...), all.Used+page.Used, page.Next
		}
	}
	if err != nil {
		return nil, err
	}
	if all.Stored > 0 {
		all.Used = min(all.Used, all.Stored)
	}
	return all, nil
}

// AllSnapshots returns the snapshots that req selects. It changes req.
func AllSnapshots(ctx context.Context, c VolumesClient, req *ListSnapshotsRequest) (all []*Snapshot, _ error) {
	for req.First = new(uint32(0)); ; {
		page, err := c.ListSnapshots(ctx, req)
		if err != nil {
			return nil, err
		}
		if all = append(all, page.Snapshots...); page.Next <= *req.First {
			return all, nil
		}
		req.First = new(page.Next)
	}
}
