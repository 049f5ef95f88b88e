package failover

// Earlier names of the actions.
const (
	// Deprecated: Use [StopReceiver].
	Quiet = StopReceiver
	// Deprecated: Use [FlushWAL].
	MarkEnd = FlushWAL
	// Deprecated: Use [ResumeReplay].
	Hasten = ResumeReplay
	// Deprecated: Use [PromoteNode].
	Open = PromoteNode
	// Deprecated: Use [PrepareLeader].
	Ready = PrepareLeader
	// Deprecated: Use [RepointNode].
	Point = RepointNode
	// Deprecated: Use [DropSlot].
	Unslot = DropSlot
	// Deprecated: Use [RecordChange].
	Note = RecordChange
	// Deprecated: Use [CreateMarkerSlot].
	Identify = CreateMarkerSlot
	// Deprecated: Use [SetStandbySlots].
	Unlist = SetStandbySlots
)
