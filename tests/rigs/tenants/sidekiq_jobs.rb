# Sidekiq jobs. When run as a program, this file enqueues them and checks the worker's results.
require "sidekiq"
require "sidekiq/api"

JOBS = 40
Sidekiq.options[:poll_interval_average] = 0.2

class Note
  include Sidekiq::Worker

  def perform(sender, number)
    Sidekiq.redis do |redis|
      raise "the first job succeeds at its second attempt" if number.zero? && redis.incr("attempts") == 1
      redis.rpush("ran", "#{sender} #{number} at #{ENV.fetch("TENANT")}")
    end
  end
end

def wait_for(what)
  1800.times { yield ? return : sleep(0.05) }
  abort "not in time: #{what}"
end

if $PROGRAM_NAME == __FILE__
  tenant = ENV.fetch("TENANT")
  JOBS.times { |number| number % 7 == 1 ? Note.perform_in(1, tenant, number) : Note.perform_async(tenant, number) }
  ran = -> { Sidekiq.redis { |redis| redis.lrange("ran", 0, -1) } }
  wait_for("all jobs run") do
    Sidekiq::RetrySet.new.retry_all
    ran.call.size >= JOBS
  end
  abort "other jobs ran: #{ran.call}" unless ran.call.sort == Array.new(JOBS) { |number| "#{tenant} #{number} at #{tenant}" }.sort
  wait_for("the statistics are its own") do
    stats = Sidekiq::Stats.new
    [stats.processed, stats.failed, stats.processes_size] == [JOBS + 1, 1, 1]
  end
  # Sidekiq checks the first two at its start, and its dashboard shows the others.
  Sidekiq.redis_info.fetch_values(*%w[redis_version maxmemory_policy uptime_in_days connected_clients used_memory_human])
end
