package block

import (
	"context"
	"log/slog"
	"sync"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/claims"
	"github.com/unum-os/unum/internal/store/claims/claimdb"
)

// Store is a node's block store. It only assembles and runs the parts, which the package comment describes: give a
// caller the part that it needs. All methods of the parts may be called concurrently, also before Run. A Store
// holds only pointers, so a copy refers to the same parts.
type Store struct {
	*Client
	Ledger    *Ledger
	Journals  *Journals
	Inventory *Inventory
	Repair    *RepairStatus
	Collector *Collector
	Converter *Converter
	Scrubber  *Scrubber
	Checker   *Checker

	*env
	tasks    *tasks
	schedule *collectSchedule
	repairer *repairer
	census   *census
	server   *server
	receiver *receiver
}

// Client reads and writes the blocks of all volumes.
type Client struct {
	*reader
	*rangeReader
	*writer
}

// New makes a store, and registers its handlers. It starts nothing.
func New(cfg Config) *Store {
	s := assemble(cfg)
	if cfg.RPC != nil {
		cfg.RPC.Handle(methodForwarded, s.writer.chains.serveForwarded)
	}
	if cfg.Local != nil {
		cfg.RPC.HandleBorrowing(MethodPut, s.receiver.servePut)
		cfg.RPC.Handle(methodAwait, s.receiver.serveAwait)
		cfg.RPC.Handle(MethodGet, s.server.serveGet)
		cfg.RPC.Handle(MethodRead, s.server.serveRead)
		cfg.RPC.Handle(MethodHas, s.server.serveHas)
		cfg.RPC.Handle(MethodSizes, s.server.serveSizes)
		cfg.RPC.Handle(MethodCheck, s.Checker.serveCheck)
		cfg.RPC.Handle(methodPieces, s.census.servePieces)
		cfg.RPC.Handle(methodConfirm, s.server.serveConfirm)
		cfg.RPC.Handle(methodRecompute, s.Checker.serveRecompute)
		cfg.RPC.Handle(methodCatchUp, s.Journals.serveCatchUp)
		cfg.RPC.Handle(methodFence, s.Collector.serveFence)
	}
	return s
}

// assemble builds the parts. Each gets only parts that were built before it, so their dependencies have no cycle.
func assemble(cfg Config) *Store {
	if cfg.CacheBytes == 0 {
		cfg.CacheBytes = defaultCache
	}
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	e := &env{cfg: cfg, log: cfg.Log, times: defaultTimes}
	tasks, activity, damage, spared, cache := newTasks(), &activity{env: e}, &damage{}, &spared{}, &cache{}
	cache.init(cfg.CacheBytes)

	schedule := newCollectSchedule(e)
	list := newRepairList(e, damage, func(v ids.Volume) { schedule.collectWithin(v, 0) })
	ledger := newLedger(e, list, schedule, spared, damage)
	local := &localStore{env: e, ledger: ledger, list: list, damage: damage}

	reader := newReader(e, local, list, cache, tasks, activity)
	writer := &writer{env: e, local: local, cache: cache, tasks: tasks, activity: activity, chains: newChains(e, tasks)}
	census := &census{env: e, local: local, ledger: ledger, order: reader.order}
	maker := &pieceMaker{env: e, local: local, reader: reader, census: census}

	converter := newConverter(e, local, ledger, list, schedule, census, maker, activity)
	journals := newJournals(e, ledger, list, schedule, activity, converter.recordWritten)
	inventory := newInventory(e, ledger, list, schedule, activity)
	status := &RepairStatus{env: e, local: local, ledger: ledger, list: list, journals: journals, inventory: inventory}
	return &Store{
		Client:    &Client{reader, &rangeReader{env: e, blocks: reader}, writer},
		Ledger:    ledger,
		Journals:  journals,
		Inventory: inventory,
		Repair:    status,
		Collector: newCollector(e, local, ledger, schedule, spared, census, journals, inventory),
		Converter: converter,
		Scrubber:  &Scrubber{env: e, damage: damage, reportDamage: ledger.reportDamage},
		Checker:   &Checker{env: e, local: local, ledger: ledger, list: list, reader: reader, census: census, damage: damage, coming: status.coming},

		env:      e,
		tasks:    tasks,
		schedule: schedule,
		repairer: &repairer{env: e, local: local, ledger: ledger, list: list, schedule: schedule, census: census, maker: maker,
			journals: journals, throttle: &throttle{activity: activity}},
		census:   census,
		server:   &server{env: e, local: local, ledger: ledger},
		receiver: newReceiver(e, local, ledger, tasks, activity),
	}
}

// Run does the background work of all parts until ctx ends, and returns when all that they started has ended. Puts and
// gets fail after that. Run fails only if the claims cannot be read or written.
func (s *Store) Run(ctx context.Context) error {
	defer s.tasks.close()
	if s.cfg.Local == nil {
		<-ctx.Done()
		return nil
	}
	if s.cfg.Local.Await(ctx) != nil { // ctx has ended while a disk was loading
		return nil
	}
	if err := s.resume(); err != nil {
		return err
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for _, loop := range []func(context.Context){
		s.repairer.runWalks, s.Journals.runReads, s.Journals.runPolls, s.repairer.runRanking, s.Collector.run,
		s.Inventory.run, s.Scrubber.run, s.Repair.run, s.Converter.run,
	} {
		wg.Go(func() { loop(ctx) })
	}
	for range min(repairers*len(s.cfg.Local.Disks()), maxRepairers) {
		wg.Go(func() { s.repairer.runFetches(ctx) })
	}
	select {
	case <-ctx.Done():
	case <-s.cfg.Claims.Failed():
	}
	return s.cfg.Claims.Err()
}

// resume restores what an earlier process has recorded. It reads a few keys for each volume.
func (s *Store) resume() error {
	saved, err := s.cfg.Claims.Progress()
	if err != nil {
		return err
	}
	claimants, err := s.cfg.Claims.Volumes(claimdb.All)
	if err != nil {
		return err
	}
	queued, err := s.cfg.Claims.Volumes(claimdb.Queued)
	if err != nil {
		return err
	}
	s.Inventory.resume(saved.Inventory, s.cfg.Local.Stats().Blocks)
	for _, v := range append(queued, claims.Local) { // any collection cleans the segments
		s.schedule.hurry(v)
	}
	s.Journals.resume(saved, claimants)
	return nil
}
