package dashboard

// ForgetSurvey makes the next page go over all keys again.
func ForgetSurvey(d *Dashboard) {
	d.survey.mu.Lock()
	defer d.survey.mu.Unlock()
	d.survey.found = nil
}

// HoldSearches leaves no place for a search until free is called.
func HoldSearches(d *Dashboard) (free func()) {
	for range maxSearches {
		d.searches.places <- struct{}{}
	}
	return func() {
		for range maxSearches {
			<-d.searches.places
		}
	}
}
