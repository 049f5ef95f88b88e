package pool

// options returns the options in effect. The caller must not modify them.
func (p *Pool) options() *Options { return p.currentOptions.Load() }

// Configure replaces the pool's options, except for Log. If a limit is lowered, the excess
// connections are closed once they are no longer in use.
func (p *Pool) Configure(o Options) {
	o.Log = p.options().Log
	p.currentOptions.Store(&o)
	groups := p.Groups() // a group created after this call already has the new options
	for _, g := range groups {
		limits := o.limitsForGroup(g.key)
		g.currentLimits.Store(limits)
		g.sharedLimits[0].setMax(limits.OfDatabase)
		g.sharedLimits[1].setMax(limits.OfUser)
	}
	for _, g := range groups { // higher limits may allow connections for waiting sessions
		g.arrangeConnsForWaiters()
		g.offerFreeSlotsToWaitingGroups()
	}
}

// limitsForGroup returns the limits for the group with key k. The result must not be modified.
func (o *Options) limitsForGroup(k Key) *Limits {
	limits := o.Limits
	if o.LimitsOf != nil {
		limits = o.LimitsOf(k.Database, k.User)
	}
	limits.Min = min(limits.Min, limits.Size)
	return &limits
}

// limits returns the limits currently in effect for the group.
func (g *Group) limits() *Limits { return g.currentLimits.Load() }
