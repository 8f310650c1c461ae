#!/bin/sh
# Starts and stops nothing. Like the real program under a policy-rc.d, it reports a status as unknown.
case " $* " in *" status "*) exit 4 ;; esac
