package admission

// permits count the calls of loaders that run, for one cache or for one pool. The zero value has no limit.
type permits struct {
	limit int // 0 or less: none
	used  int // of limit

	// hasExtras says that each depth from 1 on has one more permit, for when all others are in use.
	hasExtras   bool
	extrasInUse map[int]struct{} // by depth
}

// A permit is one of the permits: ordinary, or the depth whose extra permit it is.
type permit int16

const ordinary permit = 0

// has reports whether a permit is free for a load of a depth.
func (p *permits) has(depth int) bool {
	if p.hasOrdinary() {
		return true
	}
	_, isInUse := p.extrasInUse[depth]
	return depth > 0 && p.hasExtras && !isInUse
}

func (p *permits) hasOrdinary() bool { return p.used < p.limit || p.limit <= 0 }

// take takes the permit that has has found.
func (p *permits) take(depth int) permit {
	if p.hasOrdinary() {
		p.used++
		return ordinary
	}
	if p.extrasInUse == nil {
		p.extrasInUse = make(map[int]struct{})
	}
	p.extrasInUse[depth] = struct{}{}
	return permit(depth)
}

func (p *permits) release(held permit) {
	if held == ordinary {
		p.used--
		return
	}
	delete(p.extrasInUse, int(held))
}

// held returns how many permits are in use.
func (p *permits) held() int { return p.used + len(p.extrasInUse) }
