package pool

// options are those of the moment.
func (p *Pool) options() *Options { return p.currentOptions.Load() }

// Configure has other options hold from now on; Log stays what it is. Connections beyond a bound
// that was lowered are closed as soon as nobody uses them.
func (p *Pool) Configure(o Options) {
	o.Log = p.options().Log
	p.currentOptions.Store(&o)
	groups := p.Groups() // one that is made meanwhile has the new options
	for _, g := range groups {
		limits := o.limitsOf(g.key)
		g.currentLimits.Store(limits)
		g.sharedLimits[0].setMax(limits.OfDatabase)
		g.sharedLimits[1].setMax(limits.OfUser)
	}
	for _, g := range groups { // there may be room for who stands in line
		g.supplyWaiters()
		g.offerFreeSlots()
	}
}

// limitsOf are the limits of one group. They are never changed.
func (o *Options) limitsOf(k Key) *Limits {
	limits := o.Limits
	if o.LimitsOf != nil {
		limits = o.LimitsOf(k.Database, k.User)
	}
	limits.Min = min(limits.Min, limits.Size)
	return &limits
}

// limits are what the group is held to at the moment.
func (g *Group) limits() *Limits { return g.currentLimits.Load() }
