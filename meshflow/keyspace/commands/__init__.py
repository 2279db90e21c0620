"""The commands, with one module for each type of value."""

from meshflow.keyspace.commands import access as access
from meshflow.keyspace.commands import bits as bits
from meshflow.keyspace.commands import cluster as cluster
from meshflow.keyspace.commands import commands as commands
from meshflow.keyspace.commands import connection as connection
from meshflow.keyspace.commands import dump as dump
from meshflow.keyspace.commands import functions as functions
from meshflow.keyspace.commands import geo as geo
from meshflow.keyspace.commands import hashes as hashes
from meshflow.keyspace.commands import hyperloglog as hyperloglog
from meshflow.keyspace.commands import keys as keys
from meshflow.keyspace.commands import lcs as lcs
from meshflow.keyspace.commands import lists as lists
from meshflow.keyspace.commands import pubsub as pubsub
from meshflow.keyspace.commands import score_sets as score_sets
from meshflow.keyspace.commands import scripts as scripts
from meshflow.keyspace.commands import server as server
from meshflow.keyspace.commands import sets as sets
from meshflow.keyspace.commands import sort as sort
from meshflow.keyspace.commands import sorted_sets as sorted_sets
from meshflow.keyspace.commands import stream_groups as stream_groups
from meshflow.keyspace.commands import stream_info as stream_info
from meshflow.keyspace.commands import streams as streams
from meshflow.keyspace.commands import strings as strings
from meshflow.keyspace.commands import transactions as transactions

# This import comes last, because the module looks at all other commands.
from meshflow.keyspace.commands import help as help  # isort: skip
