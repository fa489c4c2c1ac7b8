from rafthttp.admin.app import admin_app as admin_app
from rafthttp.admin.logs import LogFormatter as LogFormatter
from rafthttp.member.monitoring.overview import Overview as Overview
