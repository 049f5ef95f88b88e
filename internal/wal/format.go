package wal

// format holds the parts of the WAL format that differ between major versions.
type format struct {
	magic           uint16 // XLOG_PAGE_MAGIC
	compressedImage uint8  // bits of bimg_info that mark a compressed page image
	statsItemSize   int    // size of xl_xact_stats_item
}

// formats lists the supported versions. Before adding one, compare its headers with
// the constants below, and run scripts/regress.sh --wal on it.
var formats = [...]format{
	{magic: 0xD10D, compressedImage: 0x02},                    // PostgreSQL 14
	{magic: 0xD110, compressedImage: 0x1C, statsItemSize: 12}, // PostgreSQL 15
	{magic: 0xD113, compressedImage: 0x1C, statsItemSize: 12}, // PostgreSQL 16
	{magic: 0xD116, compressedImage: 0x1C, statsItemSize: 12}, // PostgreSQL 17
	{magic: 0xD118, compressedImage: 0x1C, statsItemSize: 16}, // PostgreSQL 18
	{magic: 0xD122, compressedImage: 0x1C, statsItemSize: 16}, // PostgreSQL 19
}

func findFormat(magic uint16) *format {
	for i := range formats {
		if formats[i].magic == magic {
			return &formats[i]
		}
	}
	return nil
}

// Page headers (access/xlog_internal.h).
const (
	shortPageHeaderSize = 24
	longPageHeaderSize  = 40

	pageContinues  = 0x0001 // XLP_FIRST_IS_CONTRECORD
	pageLongHeader = 0x0002 // XLP_LONG_HEADER
	pageOverwrites = 0x0008 // XLP_FIRST_IS_OVERWRITE_CONTRECORD
	pageAllFlags   = 0x000F
)

// Record and block headers (access/xlogrecord.h).
const (
	recordAlignment  = 8
	recordHeaderSize = 24
	recordCRCOffset  = 20

	maxBlockID       = 32
	blockIDTopXID    = 252
	blockIDOrigin    = 253
	blockIDDataLong  = 254
	blockIDDataShort = 255

	blockHasImage     = 0x10
	blockSameRelation = 0x80
	imageHasHole      = 0x01

	fileLocatorSize = 12
)

// Resource managers (access/rmgrlist.h).
const (
	rmXLOG = iota
	rmTransaction
	rmStorage
	rmCLOG
	rmDatabase
	rmTablespace
	rmMultiXact
	rmRelMap
	rmStandby
	rmHeap2
	rmHeap
	rmBtree
	rmHash
	rmGin
	rmGist
	rmSequence
	rmSPGist
	rmBRIN
	rmCommitTs
	rmReplicationOrigin
	rmGeneric
	rmLogicalMessage
)

// Record types. The heap and transaction resource managers use the highest bit of
// xl_info as a flag, and the three bits in operationMask for the type.
const (
	typeMask      = 0xF0
	operationMask = 0x70

	xlogSwitch    = 0x40
	xlogPageImage = 0xB0
	xlogUnusedC0  = 0xC0
	xlogUnusedF0  = 0xF0

	xactCommit         = 0x00
	xactPrepare        = 0x10
	xactAbort          = 0x20
	xactCommitPrepared = 0x30
	xactAbortPrepared  = 0x40
	xactAssignment     = 0x50
	xactInvalidations  = 0x60
	xactHasInfo        = 0x80

	storageCreate   = 0x10
	storageTruncate = 0x20

	standbyLock          = 0x00
	standbyRunningXacts  = 0x10
	standbyInvalidations = 0x20
	standbyLockSize      = 12 // xl_standby_lock

	heapInsert       = 0x00
	heapDelete       = 0x10
	heapUpdate       = 0x20
	heapHotUpdate    = 0x40
	heapInPlace      = 0x70
	heap2MultiInsert = 0x50
)

// Sections of commit and abort records (access/xact.h, storage/sinval.h).
const (
	xinfoDatabase      = 1 << 0
	xinfoSubxacts      = 1 << 1
	xinfoDroppedFiles  = 1 << 2
	xinfoInvalidations = 1 << 3
	xinfoTwoPhase      = 1 << 4
	xinfoDroppedStats  = 1 << 8
	// xinfoKnown has all xinfo flags that the decoder knows. The flags without a constant above add
	// no data to the record, or only data after the parts that are parsed.
	xinfoKnown = 0x1FF | 7<<29

	invalidationSize = 16
	// The IDs of the invalidation messages that a commit record can hold. An ID of 0 or more is
	// that of a catalog cache.
	invalidationCatalog     = -1 // SHAREDINVALCATALOG_ID
	invalidationRelcache    = -2 // SHAREDINVALRELCACHE_ID
	invalidationSnapshot    = -5 // SHAREDINVALSNAPSHOT_ID
	invalidationPublication = -6 // SHAREDINVALRELSYNC_ID
)
