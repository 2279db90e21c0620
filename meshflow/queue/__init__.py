"""Lightflow's names for jobs, queues and their events; see `meshflow.queue.models` for the classes."""

from meshflow.queue.const import DefaultJobQueueName, JobEventName, JobExecPath, JobStatus, JobType

__all__ = ["DefaultJobQueueName", "JobEventName", "JobExecPath", "JobStatus", "JobType"]
