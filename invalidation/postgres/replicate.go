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

// This file implements Replication, which learns of changes through logical replication.
//
// The Follower uses two connections. The session is an ordinary one, for queries. The stream is a
// replication connection, on which the server sends the changes that it decodes from its
// write-ahead log (WAL). A streamReader computes the cache keys that depend on each changed row,
// and adds them to a queue. Another goroutine takes them from there, waits until queries can see
// the change (see visible.go), and removes them from the caches (see remove.go).
//
// Followers with the same Options.Group take turns, so that only one is active. During a handover,
// the one that is stopping (the predecessor) and its successor both have a stream for a moment.

// Replication returns a Follower that reads the changes of a publication by logical replication.
// The publication must include all the tables, with all rows and all operations. Replication panics
// for the same invalid arguments as [Notifications].
//
// The server needs wal_level=logical, and the user in config needs the REPLICATION attribute.
// Create config with [pgx.ParseConfig]. It must lead to the primary server itself, not to a pooler.
//
// Create the publication by following [the README's steps], because publishing a table can make its
// updates and deletes fail, even if no Follower is running. That happens if the table has no usable
// replica identity, such as a primary key that is not DEFERRABLE, or if any publication omits a
// column of that identity, such as a generated one. If keys use columns outside the primary key,
// the table needs REPLICA IDENTITY FULL, with which each update logs the whole old row.
//
// Each active Follower needs a free WAL sender and a free replication slot, and warns if it leaves
// too few for pg_basebackup. The slot is temporary, so a process that has died never fills the
// server's disk, but each lost connection costs a Clear. Stop the Follower before you drop its
// database or upgrade to a new major version, because the slot can block both.
//
// The Follower never counts as a synchronous standby. But if "*" or another entry in
// synchronous_standby_names matches its application_name, it logs a warning, and reconnects after
// each GiB of the server's log, which clears the caches.
//
// While a commit waits for a synchronous standby, the removal of its keys waits too, and so do all
// later removals. With synchronous_commit = off, a change is reported only once it is flushed. The
// manual describes how [long transactions] affect a Follower.
//
// [the README's steps]: https://github.com/peercache/peercache/blob/main/invalidation/postgres/README.md#publish-the-tables
// [long transactions]: https://github.com/peercache/peercache/blob/main/invalidation/postgres/production.md#long-transactions
func Replication(config *pgx.ConnConfig, publication string, tables []Table, opts *Options) *Follower {
	f := newFollower(config, tables, opts)
	f.follow = func(ctx context.Context) error {
		return f.withSession(ctx, func(s *session) error { return f.replicate(ctx, s, publication) })
	}
	return f
}

// replicate waits until this Follower is the active one of its group, opens a stream, and follows
// the publication. It returns the reason why it stopped.
func (f *Follower) replicate(ctx context.Context, s *session, publication string) error {
	t, err := f.awaitTurn(ctx, s, func(ctx context.Context, c *catalog, now, before layouts) error {
		return inspectPublication(ctx, c, publication, now, before)
	})
	if err != nil {
		return err
	}
	stream, err := f.connectStream(ctx, s)
	if err != nil {
		return f.withSlotFix(ctx, s, err)
	}
	defer closeConn(ctx, stream)
	v := visibility{session: s, log: f.log}
	start, err := f.startStream(ctx, stream, v, publication)
	if err != nil {
		return f.withSlotFix(ctx, s, err)
	}
	if err := f.checkBackupReserve(ctx, s); err != nil {
		return err
	}
	r := &streamReader{
		follower:  f,
		conn:      stream,
		catalog:   t.catalog,
		queue:     newQueue(),
		relations: make(map[uint32]*relation),
		progress:  progress{follower: f, session: s, stream: stream, received: start, confirmed: start},
	}
	return f.runTurn(ctx, t, r, r.queue, v.await)
}

// connectStream opens a replication connection to the server that s is connected to.
func (f *Follower) connectStream(ctx context.Context, s *session) (*pgconn.PgConn, error) {
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	config := s.server.Copy()
	config.RuntimeParams["replication"] = "database"
	conn, err := pgconn.ConnectConfig(ctx, config)
	if err != nil {
		return nil, withPasswordFix(err)
	}
	if err := conn.Exec(ctx, f.settings()).Close(); err != nil {
		closeConn(ctx, conn)
		return nil, err
	}
	return conn, nil
}

// startStream creates a replication slot, starts streaming from it, and returns the WAL position at
// which the stream starts. After it succeeds, every change is either already visible to new queries
// or will appear in the stream.
func (f *Follower) startStream(ctx context.Context, conn *pgconn.PgConn, v visibility, publication string) (pglogrepl.LSN, error) {
	// The slot's name is unique, because a temporary slot does not outlive its server process.
	pid := conn.PID()
	slot := fmt.Sprintf("peercache_%d", pid)

	// Creating a slot waits for all transactions that are writing now. There is no timeout, because
	// a new attempt would only wait for other transactions. In the meantime, clearWhileWaiting logs
	// which transaction is in the way, and clears the caches periodically.
	blocker := func(ctx context.Context) (string, error) { return v.session.blockerOf(ctx, pid) }
	var start pglogrepl.LSN
	create := func(ctx context.Context) (err error) {
		start, err = createSlot(ctx, conn, v, slot)
		return err
	}
	whileWaiting := func(waitCtx context.Context) error {
		return f.clearWhileWaiting(ctx, waitCtx, v.session, blocker)
	}
	if err := v.session.keepAliveWhile(ctx, f.checkInterval, create, whileWaiting); err != nil {
		return 0, err
	}

	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	return start, pglogrepl.StartReplication(ctx, conn, slot, 0, pglogrepl.StartReplicationOptions{
		PluginArgs: []string{
			"proto_version '1'",
			"publication_names " + literal(pgx.Identifier{publication}.Sanitize()),
		},
	})
}

// createSlot creates a temporary slot, and returns its WAL position. The stream will not contain
// the changes before that position, so createSlot first waits until new queries see all of them.
func createSlot(ctx context.Context, conn *pgconn.PgConn, v visibility, slot string) (pglogrepl.LSN, error) {
	const snapshotTooLarge = "40001"
	opts := pglogrepl.CreateReplicationSlotOptions{Temporary: true}
	created, err := pglogrepl.CreateReplicationSlot(ctx, conn, slot, "pgoutput", opts)
	if e, ok := errors.AsType[*pgconn.PgError](err); ok && e.Code == snapshotTooLarge {
		// By default the server exports the slot's snapshot, but an exported snapshot holds only
		// about max_connections uncommitted transactions and savepoints. Do without it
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

// slotShortageFix is the advice for a server that is short of WAL senders or replication slots.
const slotShortageFix = "set Options.Group, so that a cluster needs only one of each, or raise max_wal_senders and max_replication_slots"

// errNoSlot says that a handover failed because the successor got no WAL sender or slot.
var errNoSlot = errors.New("a handover without a Clear needs a second WAL sender and replication slot: raise max_wal_senders and max_replication_slots")

// withSlotFix adds advice to err if it says that the server has no free WAL sender or slot, and
// returns other errors unchanged. If a predecessor is waiting to hand over, withSlotFix also asks it
// to stop, so that the next attempt can use its sender and slot.
func (f *Follower) withSlotFix(ctx context.Context, s *session, err error) error {
	const tooManyConnections, limitExceeded = "53300", "53400"
	if e, ok := errors.AsType[*pgconn.PgError](err); !ok ||
		e.Code != tooManyConnections && e.Code != limitExceeded {
		return err
	}
	if s.candidate && newHandover(f, s).decline(ctx) {
		return fmt.Errorf("%w: %w", err, errNoSlot)
	}
	return fmt.Errorf("%w: %s", err, slotShortageFix)
}

// checkBackupReserve warns if the server has less left than pg_basebackup needs: two WAL senders and
// a slot. That is not an error, because those in use may belong to other clusters.
func (f *Follower) checkBackupReserve(ctx context.Context, s *session) error {
	var senders, slots, predecessors int
	// If a handover is under way, the predecessor is about to free one sender and one slot.
	if s.candidate {
		hasPredecessor, err := s.othersHold(ctx, f.group, predecessorLock)
		if err != nil {
			return err
		}
		if hasPredecessor {
			predecessors = 1
		}
	}
	if err := s.use(ctx, connectTimeout, func(ctx context.Context) error {
		return s.conn.QueryRow(ctx, `SELECT current_setting('max_wal_senders')::int - (SELECT count(*) FROM pg_stat_replication),
    current_setting('max_replication_slots')::int - (SELECT count(*) FROM pg_replication_slots)`,
			pgx.QueryExecModeExec).Scan(&senders, &slots)
	}); err != nil {
		return fmt.Errorf("counting the free replication slots: %w", err)
	}
	if senders+predecessors < 2 || slots+predecessors < 1 {
		f.log().Warn("the server has too few free WAL senders or replication slots for a backup: "+slotShortageFix,
			"senders", senders, "slots", slots)
	}
	return nil
}

// maxTransactions limits how many queued transactions may be waiting to become visible. The value
// is arbitrary: their IDs take 4 MB, and no server commits that many during one of the Follower's
// queries.
const maxTransactions = 1 << 20

// A streamReader is the [source] of changes for Replication. It reads the stream, and queues the
// keys of the changed rows. It is not safe for concurrent use.
type streamReader struct {
	follower *Follower
	conn     *pgconn.PgConn // the stream
	catalog  *catalog
	queue    *queue

	// progress tracks how far the stream has been read, and reports that to the server.
	progress progress

	// relations holds the tables that the stream has described so far, by their IDs.
	relations map[uint32]*relation

	// xid is the ID of the transaction whose changes are being read.
	xid uint32
}

// follow reads the stream, and calls review each time that a check of the catalog is due. It returns
// nil when until ends, provided that ctx has not ended too. It fails if the server sends nothing for
// stallTimeout.
func (r *streamReader) follow(ctx, until context.Context, review func(context.Context) error) error {
	for silent := time.Duration(0); silent < r.follower.stallTimeout; {
		// The report asks for a reply, so even an idle server sends a message in every period.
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
	return fmt.Errorf("the server has sent nothing for %v: the network has failed, or the server is decoding a large transaction",
		r.follower.stallTimeout)
}

// readFor reads the stream for d, or until ctx ends. Neither counts as an error.
func (r *streamReader) readFor(ctx context.Context, d time.Duration) error {
	_, err := r.receiveFor(ctx, d)
	return err
}

// catchUp reads every change that has been committed so far, and then checks the catalog. A
// predecessor calls it during a handover.
func (r *streamReader) catchUp(ctx context.Context) error {
	// Ask for the WAL's insert position. The flush position would not do: with
	// synchronous_commit = off, a commit is visible before it is flushed.
	//
	// However, the server sends only what it has flushed, and may leave the records of an open
	// transaction unflushed for a long time. The query therefore also takes a transaction ID. The
	// server flushes its commit, and everything before it, within three times wal_writer_delay.
	var end pglogrepl.LSN
	s := r.catalog.session
	if err := s.use(ctx, connectTimeout, func(ctx context.Context) error {
		return s.conn.QueryRow(ctx, "SELECT (pg_current_wal_insert_lsn() - '0/0')::bigint, pg_current_xact_id()",
			pgx.QueryExecModeExec).Scan((*uint64)(&end), nil)
	}); err != nil {
		return fmt.Errorf("asking for the end of the server's log: %w", err)
	}

	for r.progress.received < end {
		// Request a reply, which says up to which position the server has sent the WAL.
		if err := r.progress.send(r.progress.status(0, true)); err != nil {
			return err
		}
		if err := cmp.Or(r.readFor(ctx, handoverPoll), ctx.Err()); err != nil {
			return err
		}
	}
	return r.catalog.recheck(ctx, r.queue)
}

// receiveFor is like readFor, but also returns the number of messages that it received.
func (r *streamReader) receiveFor(ctx context.Context, d time.Duration) (messages int, err error) {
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
			err = r.handleMessage(message.Data, r.queue)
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

// handleMessage handles one message of the replication protocol: a keepalive, or decoded WAL data.
func (r *streamReader) handleMessage(data []byte, q *queue) error {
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
		xlog, err := pglogrepl.ParseXLogData(data[1:])
		if err != nil {
			return err
		}
		r.progress.received = max(r.progress.received, xlog.WALStart)
		message, err := pglogrepl.Parse(xlog.WALData)
		if err != nil {
			return err
		}
		if err := r.queueChange(q, message); err != nil {
			return err
		}
		if q.numTransactions() > maxTransactions {
			return errors.New("too many transactions are waiting to become visible")
		}
	}
	return nil
}

// queueChange queues the keys that an insert, update, delete or truncate affects. It also keeps
// track of the current transaction and of the tables' descriptions.
func (r *streamReader) queueChange(q *queue, message pglogrepl.Message) error {
	switch m := message.(type) {
	case *pglogrepl.BeginMessage:
		r.xid = m.Xid
	case *pglogrepl.RelationMessage:
		// The server describes a table before its first change, and again after an ALTER TABLE.
		r.relations[m.RelationID] = &relation{tableName{m.Namespace, m.RelationName}, m.Columns}
	case *pglogrepl.InsertMessage:
		return r.rowChanged(q, m.RelationID, nil, m.Tuple)
	case *pglogrepl.UpdateMessage:
		// Cached values may depend on the new row or on the old one. The server omits the old row if
		// its replica identity did not change, and then the new row has the same values for it.
		before := m.OldTuple
		if before == nil {
			before = m.NewTuple
		}
		return errors.Join(
			r.rowChanged(q, m.RelationID, m.OldTuple, m.NewTuple), // the new row
			r.rowChanged(q, m.RelationID, before, nil),            // the old row
		)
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

// rowChanged queues the keys that depend on one version of a row: on after, or on before if after
// is nil. If both are given, before only supplies the values that the server omitted from after.
func (r *streamReader) rowChanged(q *queue, relationID uint32, before, after *pglogrepl.TupleData) error {
	rel, err := r.relation(relationID)
	if err != nil {
		return err
	}
	l := r.catalog.layout(rel.name)
	// The callback returns the text of a column, or else advice on how to make the server send it.
	r.follower.rowChanged(q, r.xid, rel.name, func(column string) (text, fix string) {
		// A partition may omit a column from old rows even though the stream describes it as part of
		// the table's replica identity. The old row cannot be trusted for such a column.
		old := before
		if slices.Contains(l.unsentColumns, column) {
			old = nil
		}
		if text, ok := rel.find(column, old, after); ok {
			return text, ""
		}
		return "", unsentColumnFix(l, column, r.catalog.session.version)
	})
	return nil
}

// unsentColumnFix returns advice on how to make the server send a column that is missing from a
// row. l describes the table, and version is the server's major version.
func unsentColumnFix(l layout, column string, version int) string {
	const full = "it must belong to the table, and old rows have it only after ALTER TABLE ... REPLICA IDENTITY FULL, for the table and each of its partitions" +
		"; first publish all columns, without a column list, in each publication of the table"
	const otherwise = ", or the table refuses updates and deletes; if others subscribe to such a publication, use Notifications instead"
	switch {
	case slices.Contains(l.generated, column):
		return fixGenerated
	case len(l.virtual) > 0:
		return "use Notifications, because a table with virtual columns refuses updates if it publishes whole old rows"
	case len(l.generated) > 0 && version >= 18:
		return full + ", with ALTER PUBLICATION ... SET (publish_generated_columns = stored)" + otherwise
	}
	return full + otherwise
}

// relation returns the table that the stream has described under id.
func (r *streamReader) relation(id uint32) (*relation, error) {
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

// inIdentity is the flag that marks the columns of the replica identity: by default the primary
// key, or all columns with REPLICA IDENTITY FULL.
const inIdentity = 1

// find returns the text of a column. It reads the new row (after) if there is one, and otherwise
// the old row (before). It returns false if the server did not send the value.
//
// In an old row, the server sends only the replica identity. In a new row, it omits long (TOASTed)
// values that did not change, so find looks for those in the old row.
func (r *relation) find(column string, before, after *pglogrepl.TupleData) (string, bool) {
	for i, c := range r.columns {
		if c.Name != column {
			continue
		}
		if after != nil && after.Columns[i].DataType != pglogrepl.TupleDataTypeToast {
			return string(after.Columns[i].Data), true
		}
		if before != nil &&
			c.Flags&inIdentity != 0 &&
			before.Columns[i].DataType != pglogrepl.TupleDataTypeToast {
			return string(before.Columns[i].Data), true
		}
		return "", false
	}
	return "", false
}
