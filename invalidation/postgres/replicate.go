package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
)

// Replication returns a Follower that reads the changes of a publication by logical replication. The publication must
// include every table of tables, with all rows and all operations.
//
// Create it by [the README's steps], because a published table refuses UPDATE and DELETE unless it has a usable replica
// identity, such as a primary key that is not DEFERRABLE. The Follower warns if one of its tables or their partitions
// has none, and still follows that table.
//
// The server needs wal_level=logical. The user of config needs the attribute REPLICATION. Create config with
// [pgx.ParseConfig]. It must lead to the primary server itself, not to a pooler.
//
// The slot is temporary: the server drops it when the connection ends. So the slot of a process that has died never
// fills the server's disk. The price is a Clear after each lost connection, which a permanent slot would save.
//
// Stop the Follower before you drop its database or upgrade the server to a new major version: its slot makes DROP
// DATABASE fail, even WITH (FORCE), and a hosted server may refuse the upgrade. [Notifications] has no slot.
//
// Each Follower that reads needs a free WAL sender and a free slot: max_wal_senders and max_replication_slots are 10 by
// default. Standbys and backups need them too, so the Follower warns if it leaves too few for pg_basebackup. It never
// counts as a synchronous standby: no commit waits for it or succeeds because of it, and its flush_lsn in
// pg_stat_replication is NULL.
//
// The README says what [long transactions] do to a Follower.
//
// Replication panics for the same invalid arguments as [Notifications].
//
// [the README's steps]: https://github.com/peercache/peercache/blob/main/invalidation/postgres/README.md#publish-the-tables
// [long transactions]: https://github.com/peercache/peercache/blob/main/invalidation/postgres/README.md#long-transactions
func Replication(config *pgx.ConnConfig, publication string, tables []Table, opts *Options) *Follower {
	f := newFollower(config, tables, opts)
	f.follow = func(ctx context.Context) error {
		return f.withSession(ctx, func(s *session) error { return f.replicate(ctx, s, publication) })
	}
	return f
}

// replicate follows a publication until a connection fails. It returns the reason.
func (f *Follower) replicate(ctx context.Context, s *session, publication string) error {
	t, err := f.awaitTurn(ctx, s, func(ctx context.Context, c *catalog, now, before layouts) error {
		return inspectPublication(ctx, c, publication, now, before)
	})
	if err != nil {
		return err
	}
	stream, err := f.connectStream(ctx, s)
	if err != nil {
		return f.withSlotCure(ctx, s, err)
	}
	defer closeConn(ctx, stream)
	v := visibility{session: s, log: f.log}
	start, err := f.startStream(ctx, stream, v, publication)
	if err != nil {
		return f.withSlotCure(ctx, s, err)
	}
	if err := f.checkReserve(ctx, s); err != nil {
		return err
	}
	r := &replica{
		follower: f, conn: stream, catalog: t.catalog, queue: newQueue(), relations: make(map[uint32]*relation),
		progress: progress{follower: f, session: s, stream: stream, received: start, confirmed: start},
	}
	return f.started(ctx, t, r, r.queue, v.await)
}

// connectStream opens a connection for replication to the server of a session.
func (f *Follower) connectStream(ctx context.Context, s *session) (*pgconn.PgConn, error) {
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	config := s.server.Copy()
	config.RuntimeParams["replication"] = "database"
	conn, err := pgconn.ConnectConfig(ctx, config)
	if err != nil {
		return nil, withPasswordCure(err)
	}
	if err := conn.Exec(ctx, f.settings()).Close(); err != nil {
		closeConn(ctx, conn)
		return nil, err
	}
	return conn, nil
}

// startStream creates a slot, starts the stream of its changes, and returns its position.
// Then every change is either visible to new queries, or will be in the stream.
func (f *Follower) startStream(ctx context.Context, conn *pgconn.PgConn, v visibility, publication string) (pglogrepl.LSN, error) {
	pid := conn.PID()
	slot := fmt.Sprintf("peercache_%d", pid) // unique, because the slot lives no longer than the server's process
	cause := func(ctx context.Context) (string, error) { return v.session.blockerOf(ctx, pid) }
	var start pglogrepl.LSN
	// No timeout: the server waits for the end of all transactions that are writing
	// now, and would wait for others after each new attempt.
	create := func(ctx context.Context) (err error) {
		start, err = createSlot(ctx, conn, v, slot)
		return err
	}
	meanwhile := func(waiting context.Context) error { return f.keepWaiting(ctx, waiting, v.session, cause) }
	if err := v.session.keepWhile(ctx, f.every, create, meanwhile); err != nil {
		return 0, err
	}
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	return start, pglogrepl.StartReplication(ctx, conn, slot, 0, pglogrepl.StartReplicationOptions{
		PluginArgs: []string{"proto_version '1'", "publication_names " + literal(pgx.Identifier{publication}.Sanitize())},
	})
}

// createSlot creates a temporary slot, and returns its position once new queries see all changes before it.
func createSlot(ctx context.Context, conn *pgconn.PgConn, v visibility, slot string) (pglogrepl.LSN, error) {
	const snapshotTooLarge = "40001"
	opts := pglogrepl.CreateReplicationSlotOptions{Temporary: true}
	created, err := pglogrepl.CreateReplicationSlot(ctx, conn, slot, "pgoutput", opts)
	if e, ok := errors.AsType[*pgconn.PgError](err); ok && e.Code == snapshotTooLarge {
		// An exported snapshot holds only about max_connections uncommitted transactions and savepoints
		// (TestSlotIsCreatedBesideSavepoints).
		opts.SnapshotAction = "NOEXPORT_SNAPSHOT"
		created, err = pglogrepl.CreateReplicationSlot(ctx, conn, slot, "pgoutput", opts)
	}
	if err != nil {
		return 0, fmt.Errorf("creating a replication slot: %w", err)
	}
	start, err := pglogrepl.ParseLSN(created.ConsistentPoint)
	if err != nil {
		return 0, err
	}
	if created.SnapshotName == "" {
		return start, v.awaitRunning(ctx)
	}
	return start, v.awaitSnapshot(ctx, created.SnapshotName)
}

const cureSlots = "set Options.Group, so that a cluster needs only one of each, or raise max_wal_senders and max_replication_slots"

var errNoSlot = errors.New("a handover without a Clear needs a second WAL sender and replication slot: raise max_wal_senders and max_replication_slots")

// withSlotCure adds the cure to an error that says that the server has no free sender or slot. If a
// predecessor has them, it is asked to end, so that the next attempt finds them free.
func (f *Follower) withSlotCure(ctx context.Context, s *session, err error) error {
	const tooManyConnections, limitExceeded = "53300", "53400"
	if e, ok := errors.AsType[*pgconn.PgError](err); !ok || e.Code != tooManyConnections && e.Code != limitExceeded {
		return err
	}
	if s.candidate && newHandover(f, s).decline(ctx) {
		return fmt.Errorf("%w: %w", err, errNoSlot)
	}
	return fmt.Errorf("%w: %s", err, cureSlots)
}

// checkReserve warns if the server has too little left for pg_basebackup: two senders and a slot.
// The Follower goes on, because the others may belong to other clusters.
func (f *Follower) checkReserve(ctx context.Context, s *session) error {
	var senders, slots, predecessors int
	if s.candidate { // a predecessor is about to free one of each
		offered, err := s.othersHold(ctx, f.group, predecessorLock)
		if err != nil {
			return err
		}
		if offered {
			predecessors = 1
		}
	}
	if err := s.use(ctx, connectTimeout, func(ctx context.Context) error {
		return s.conn.QueryRow(ctx, `SELECT current_setting('max_wal_senders')::int - (SELECT count(*) FROM pg_stat_replication),
    current_setting('max_replication_slots')::int - (SELECT count(*) FROM pg_replication_slots)`, pgx.QueryExecModeExec).Scan(&senders, &slots)
	}); err != nil {
		return fmt.Errorf("counting the free replication slots: %w", err)
	}
	if senders+predecessors < 2 || slots+predecessors < 1 {
		f.log.Warn("the server has too few free WAL senders or replication slots for a backup: "+cureSlots, "senders", senders, "slots", slots)
	}
	return nil
}

// maxTransactions limits the transactions that wait to become visible. Arbitrary:
// they take 4 MB, and no server commits that many while the Follower makes a query.
const maxTransactions = 1 << 20

// A replica is the [source] of Replication. It reads a stream of changes.
type replica struct {
	follower  *Follower
	conn      *pgconn.PgConn
	catalog   *catalog
	queue     *queue
	progress  progress
	relations map[uint32]*relation // those in the stream so far
	xid       uint32               // the transaction whose changes are being read
}

func (r *replica) follow(ctx, until context.Context, review func(context.Context) error) error {
	for silent := time.Duration(0); silent < r.follower.quiet; {
		// The server answers the report, so that each period has a message.
		if err := r.progress.report(ctx, r.queue); err != nil {
			return err
		}
		messages, err := r.receiveFor(until, r.catalog.period)
		switch {
		case err != nil:
			return err
		case until.Err() != nil:
			return ctx.Err()
		case messages == 0:
			silent += r.catalog.period
		default:
			silent = 0
		}
		if err := review(ctx); err != nil {
			return err
		}
	}
	return fmt.Errorf("the server has sent nothing for %v: the network has failed, or the server is decoding a large transaction", r.follower.quiet)
}

func (r *replica) readFor(ctx context.Context, d time.Duration) error {
	_, err := r.receiveFor(ctx, d)
	return err
}

// catchUp reads up to where the server writes its log now. The flushed position would not do: with
// synchronous_commit = off, a commit is visible before it is flushed.
//
// The server sends only what it has flushed, and may leave the records of an open transaction unflushed
// for long. So the query takes a transaction ID. The server flushes its commit, and all before it,
// within three times wal_writer_delay.
func (r *replica) catchUp(ctx context.Context) error {
	var end pglogrepl.LSN
	s := r.catalog.session
	if err := s.use(ctx, connectTimeout, func(ctx context.Context) error {
		return s.conn.QueryRow(ctx, "SELECT (pg_current_wal_insert_lsn() - '0/0')::bigint, pg_current_xact_id()", pgx.QueryExecModeExec).Scan((*uint64)(&end), nil)
	}); err != nil {
		return fmt.Errorf("asking for the end of the server's log: %w", err)
	}
	for r.progress.received < end {
		if err := r.progress.send(r.progress.status(0, true)); err != nil { // the answer says how far the server has sent
			return err
		}
		if err := cmp.Or(r.readFor(ctx, handoverPoll), ctx.Err()); err != nil {
			return err
		}
	}
	return r.catalog.recheck(ctx, r.queue)
}

// receiveFor is readFor, and also returns the number of messages.
func (r *replica) receiveFor(ctx context.Context, d time.Duration) (messages int, err error) {
	ctx, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	for ; ; messages++ {
		message, err := r.conn.ReceiveMessage(ctx)
		if err != nil {
			if ctx.Err() != nil && !r.conn.IsClosed() {
				return messages, nil
			}
			return messages, err
		}
		switch message := message.(type) {
		case *pgproto3.CopyData:
			err = r.handle(message.Data, r.queue)
		case *pgproto3.ErrorResponse:
			err = pgconn.ErrorResponseToPgError(message)
		case *pgproto3.CopyDone, *pgproto3.CommandComplete:
			err = errors.New("the server has ended the stream")
		}
		if err != nil {
			return messages, err
		}
	}
}

// handle handles a message of the stream.
func (r *replica) handle(data []byte, q *queue) error {
	if len(data) == 0 {
		return errors.New("the server has sent an empty message")
	}
	switch data[0] {
	case pglogrepl.PrimaryKeepaliveMessageByteID:
		keepalive, err := pglogrepl.ParsePrimaryKeepaliveMessage(data[1:])
		if err != nil {
			return err
		}
		r.progress.received = max(r.progress.received, keepalive.ServerWALEnd)
		if keepalive.ReplyRequested {
			return r.progress.send(r.progress.status(0, false))
		}
	case pglogrepl.XLogDataByteID:
		log, err := pglogrepl.ParseXLogData(data[1:])
		if err != nil {
			return err
		}
		r.progress.received = max(r.progress.received, log.WALStart)
		message, err := pglogrepl.Parse(log.WALData)
		if err != nil {
			return err
		}
		if err := r.changed(q, message); err != nil {
			return err
		}
		if q.transactions() > maxTransactions {
			return errors.New("too many transactions are waiting to become visible")
		}
	}
	return nil
}

// changed queues the keys of a change.
func (r *replica) changed(q *queue, message pglogrepl.Message) error {
	switch m := message.(type) {
	case *pglogrepl.BeginMessage:
		r.xid = m.Xid
	case *pglogrepl.RelationMessage: // comes before the first change of a table, and again after an ALTER TABLE
		r.relations[m.RelationID] = &relation{tableName{m.Namespace, m.RelationName}, m.Columns}
	case *pglogrepl.InsertMessage:
		return r.rowChanged(q, m.RelationID, nil, m.Tuple)
	case *pglogrepl.UpdateMessage:
		before := m.OldTuple
		if before == nil {
			before = m.NewTuple // the replica identity has not changed
		}
		return errors.Join(r.rowChanged(q, m.RelationID, m.OldTuple, m.NewTuple), r.rowChanged(q, m.RelationID, before, nil))
	case *pglogrepl.DeleteMessage:
		return r.rowChanged(q, m.RelationID, m.OldTuple, nil)
	case *pglogrepl.TruncateMessage:
		for _, id := range m.RelationIDs {
			rel, err := r.relation(id)
			if err != nil {
				return err
			}
			r.follower.tableChanged(q, r.xid, rel.name)
		}
	}
	return nil
}

// rowChanged queues the keys that depend on the new row, or on the old one if there
// is no new one.
func (r *replica) rowChanged(q *queue, id uint32, before, after *pglogrepl.TupleData) error {
	rel, err := r.relation(id)
	if err != nil {
		return err
	}
	l := r.catalog.layout(rel.name)
	r.follower.rowChanged(q, r.xid, rel.name, func(column string) (text, cure string) {
		old := before
		if slices.Contains(l.unsent, column) {
			old = nil
		}
		if text, ok := rel.find(column, old, after); ok {
			return text, ""
		}
		return "", cureUnsent(l, column, r.catalog.session.version)
	})
	return nil
}

// cureUnsent says how to make a server of some version send a column.
func cureUnsent(l layout, column string, version int) string {
	const full = "it must belong to the table, and old rows have it only after ALTER TABLE ... REPLICA IDENTITY FULL, for the table and each of its partitions" +
		"; first publish all columns, without a column list, in each publication of the table"
	const otherwise = ", or the table refuses updates and deletes; if others subscribe to such a publication, use Notifications instead"
	switch {
	case slices.Contains(l.generated, column):
		return cureGenerated
	case len(l.virtual) > 0:
		return "use Notifications, because a table with virtual columns refuses updates if it publishes whole old rows"
	case len(l.generated) > 0 && version >= 18:
		return full + ", with ALTER PUBLICATION ... SET (publish_generated_columns = stored)" + otherwise
	}
	return full + otherwise
}

func (r *replica) relation(id uint32) (*relation, error) {
	if rel := r.relations[id]; rel != nil {
		return rel, nil
	}
	return nil, fmt.Errorf("the server has sent a change of an unknown table, %d", id)
}

// A relation is a table as the stream describes it.
type relation struct {
	name    tableName
	columns []*pglogrepl.RelationMessageColumn
}

// inIdentity is the flag of columns that belong to the replica identity: the
// primary key, or all columns with REPLICA IDENTITY FULL.
const inIdentity = 1

// find returns the text of a column of the new row, or of the old one if there is no
// new one. It reports whether the server has sent it. Of an old row, the server
// sends the replica identity only. Of a new row, it leaves out long values that have
// not changed.
func (r *relation) find(column string, before, after *pglogrepl.TupleData) (string, bool) {
	for i, c := range r.columns {
		if c.Name != column {
			continue
		}
		if after != nil && after.Columns[i].DataType != pglogrepl.TupleDataTypeToast {
			return string(after.Columns[i].Data), true
		}
		if before != nil && c.Flags&inIdentity != 0 && before.Columns[i].DataType != pglogrepl.TupleDataTypeToast {
			return string(before.Columns[i].Data), true
		}
		return "", false
	}
	return "", false
}
