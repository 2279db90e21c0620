"""Chaos: a real mesh of real processes, faults from a seed, and a checker that knows neither of them.

`schedule` chooses the faults and their victims. `sandbox` and `hosts` give it a lab, whose hosts are only
folders if namespaces are not allowed. `faults` applies faults and proves them, with `delay` for slow frames. `plans`
and `workflows` contain the workflows and their required results. `experiment` plays one round after another. On
`three_hosts`, `replicated` loses whole hosts, and `half_broken` lets one half work. `evidence` collects the events in a
`history`; `checker` and `pauses` judge only this history.
"""
